# KubeVirt's cloud controller manager, which makes a load balancer of Berth for each Service of the type LoadBalancer.
apiVersion: v1
kind: ServiceAccount
metadata: {name: kubevirt-cloud-controller, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: kubevirt-cloud-controller}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [services, services/status], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kubevirt-cloud-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kubevirt-cloud-controller}
subjects: [{kind: ServiceAccount, name: kubevirt-cloud-controller, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: kubevirt-cloud-controller, namespace: kube-system}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [cloud-controller-manager], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: kubevirt-cloud-controller, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kubevirt-cloud-controller}
subjects: [{kind: ServiceAccount, name: kubevirt-cloud-controller, namespace: kube-system}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: kubevirt-cloud-controller, namespace: kube-system}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app.kubernetes.io/name: kubevirt-cloud-controller}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kubevirt-cloud-controller}
      annotations: {berth.dev/credentials: $credentials-hash}
    spec:
      serviceAccountName: kubevirt-cloud-controller
      priorityClassName: system-cluster-critical
      hostAliases: $controllers
      nodeSelector: {node-role.kubernetes.io/control-plane: ""}
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, operator: Exists}
        - {key: CriticalAddonsOnly, operator: Exists}
      containers:
        - name: manager
          image: $cloud-controller
          imagePullPolicy: IfNotPresent
          args:
            - --cloud-provider=kubevirt
            - --cloud-config=/etc/berth/cloud-config
            - --configure-cloud-routes=false
            - --secure-port=0
            - $cluster-name-flag
            - $election-flag
          resources: {requests: {cpu: 10m, memory: 50Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: account, mountPath: /etc/berth, readOnly: true}]
      volumes: [{name: account, secret: {secretName: berth-account}}]
