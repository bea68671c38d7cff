apiVersion: kubevirt.io/v1
kind: VirtualMachine
metadata:
  name: web
spec:
  runStrategy: Always
  instancetype:
    kind: VirtualMachineInstancetype
    name: "memory-{{ .Values.memory }}"
  template:
    metadata:
      labels: {app: web}
    spec:
      terminationGracePeriodSeconds: 10
      domain:
        devices: {}
      readinessProbe:
        httpGet: {port: 80, path: /inittab}
        periodSeconds: 1
      volumes:
        - name: seed
          cloudInitNoCloud:
            userData: |
              #!/bin/sh
              httpd -h /etc
        - name: root
          containerDisk: {image: berth.dev/images/tiny}
---
# Helm sorts by kind, and so sends this after the VM.
apiVersion: instancetype.kubevirt.io/v1beta1
kind: VirtualMachineInstancetype
metadata:
  name: "memory-{{ .Values.memory }}"
spec:
  cpu: {guest: 1}
  memory:
    guest: "{{ .Values.memory }}Mi"
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector: {app: web}
  ports:
    - port: {{ .Values.port }}
