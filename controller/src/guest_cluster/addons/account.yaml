# The cluster's account at Berth's Kubernetes API. Only pods on the control plane mount it.
apiVersion: v1
kind: Secret
metadata: {name: berth-account, namespace: kube-system}
data:
  kubeconfig: $kubeconfig
  cloud-config: $cloud-config
