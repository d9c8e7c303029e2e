# Three Quorate nodes with mutual TLS and permissions, for Kubernetes 1.31 or later. docs/operations/deploy.md has the steps.

apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  # Read docs/operations/cluster.md before you scale.
  replicas: 3
  # A founding pod's index is its node id, which is at least 1.
  ordinals:
    start: 1
  serviceName: quorate-nodes
  # No pod becomes ready alone.
  podManagementPolicy: Parallel
  # A new image must not roll out by itself: save a backup first, then delete one pod at a time.
  # Nodes of two consecutive releases can run together.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      # The variables of these services would begin with QUORATE_, as settings do.
      enableServiceLinks: false
      # The shutdown delay, and 20 seconds to stop.
      terminationGracePeriodSeconds: 25
      nodeSelector:
        kubernetes.io/os: linux
      securityContext:
        runAsNonRoot: true
        # The group of the image. Delete the next line where the platform chooses the ids, as OpenShift does.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
      containers:
        - name: quorate
          image: quorate:0.3.0
          env:
            - name: INDEX
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DOMAIN
              value: quorate-nodes.$(NAMESPACE).svc
            # A stopping node continues to serve until the Services have dropped it.
            - name: QUORATE_SHUTDOWN_DELAY
              value: 5s
          args:
            - node
            # The root of a volume may contain lost+found.
            - --data-dir=/var/lib/quorate/data
            # Only the first start needs --bootstrap. A pod whose volume is lost returns after
            # `quorate cluster replace ID`.
            - --bootstrap
            - --initial-cluster=1=quorate-1.$(DOMAIN):7411,2=quorate-2.$(DOMAIN):7411,3=quorate-3.$(DOMAIN):7411
            - --advertise=quorate-$(INDEX).$(DOMAIN):7401
            - --peer-advertise=quorate-$(INDEX).$(DOMAIN):7411
            # [::] is each address of IPv4 and IPv6. On a kernel without IPv6, write 0.0.0.0.
            - --listen=[::]:7401
            - --peer-listen=[::]:7411
            - --admin-listen=[::]:7421
            # For etcd's clients (docs/guides/etcd.md); also enable the port of the service quorate.
            # - --etcd-listen=[::]:7431
            # For Kafka's clients (docs/guides/kafka.md), which connect to each pod by its name.
            # - --kafka-listen=[::]:7441
            # For the admin port, which has no TLS. The other two have certificates.
            - --insecure-listen
            - --tls-cert=/etc/quorate/tls/server.pem
            - --tls-key=/etc/quorate/tls/server-key.pem
            - --tls-client-ca=/etc/quorate/tls/client-ca.pem
            - --peer-tls-cert=/etc/quorate/tls/peer.pem
            - --peer-tls-key=/etc/quorate/tls/peer-key.pem
            - --peer-tls-ca=/etc/quorate/tls/peer-ca.pem
            # Enforces permissions from the first start on. Later starts do not use the token.
            - --admin-token-file=/etc/quorate/tls/admin.token
            - --log-format=json
          ports:
            - { name: client, containerPort: 7401 }
            - { name: peer, containerPort: 7411 }
            - { name: admin, containerPort: 7421 }
          # Ten minutes for recovering the log.
          startupProbe:
            httpGet: { path: /startupz, port: admin }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 2
          # The node sizes its budgets from the limit of memory. No CPU limit: a throttled leader misses heartbeats.
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: tls, mountPath: /etc/quorate/tls, readOnly: true }
      volumes:
        - name: tls
          secret:
            secretName: quorate-tls
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
# A DNS name for each pod.
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  # The nodes must reach each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - { name: client, port: 7401 }
    - { name: peer, port: 7411 }
    - { name: admin, port: 7421 }
---
# The ready nodes, for clients.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  ipFamilyPolicy: PreferDualStack
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - { name: client, port: 7401 }
    # - { name: etcd, port: 7431 }
---
# Evictions leave a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  # Without a quorum no pod is ready, and a drain would wait indefinitely.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
