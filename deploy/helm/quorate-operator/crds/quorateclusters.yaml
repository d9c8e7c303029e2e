# docs/operations/kubernetes.md explains this resource. `quorate-operator crd` prints this file.

apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: quorateclusters.quorate.dev
spec:
  group: quorate.dev
  names:
    kind: QuorateCluster
    listKind: QuorateClusterList
    plural: quorateclusters
    singular: quoratecluster
    shortNames: [qc]
  scope: Namespaced
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - { name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status' }
        - { name: Members, type: integer, jsonPath: .status.readyMembers }
        - { name: Size, type: integer, jsonPath: .spec.size }
        - { name: Version, type: string, jsonPath: .status.version }
        - { name: Level, type: integer, jsonPath: .status.featureLevel }
        - { name: Leader, type: string, jsonPath: .status.leader }
        - { name: Step, type: string, jsonPath: .status.step }
        - { name: Age, type: date, jsonPath: .metadata.creationTimestamp }
      schema:
        openAPIV3Schema:
          description: A Quorate cluster.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')
              message: the name must begin with a letter, and have at most 40 letters, digits and hyphens
          properties:
            spec:
              type: object
              required: [size, version, storage]
              x-kubernetes-validations:
                - rule: '!has(self.restore) || (has(oldSelf.restore) && self.restore == oldSelf.restore)'
                  message: restore applies only at creation; create another QuorateCluster
                # The API server cannot estimate the cost of comparing optional values, and would refuse this schema.
                - rule: >-
                    has(self.tls) && has(self.tls.secretName)
                    ? has(oldSelf.tls) && has(oldSelf.tls.secretName) && self.tls.secretName == oldSelf.tls.secretName
                    : !(has(oldSelf.tls) && has(oldSelf.tls.secretName))
                  message: tls.secretName cannot change; change the contents of the Secret
              properties:
                size:
                  description: The number of voters. Three tolerate one failure, and five tolerate two.
                  type: integer
                  x-kubernetes-validations:
                    - rule: self in [1, 3, 5, 7, 9]
                      message: size must be 1, 3, 5, 7 or 9
                version:
                  description: The version of Quorate, such as 0.3.0. Change it by one release at a time.
                  type: string
                  pattern: '^[0-9]{1,9}\.[0-9]{1,9}\.[0-9]{1,9}$'
                image:
                  description: The image of that version. The default is the operator's repository with the version as the tag.
                  type: string
                  minLength: 1
                featureLevel:
                  description: Confirms this feature level, after which there is no way back. Without it, the cluster holds its level.
                  type: integer
                  minimum: 3
                  maximum: 1000000
                storage:
                  description: The volume of each node.
                  type: object
                  required: [size]
                  x-kubernetes-validations:
                    - rule: >-
                        has(self.storageClassName)
                        ? has(oldSelf.storageClassName) && self.storageClassName == oldSelf.storageClassName
                        : !has(oldSelf.storageClassName)
                      message: storageClassName cannot change
                  properties:
                    size:
                      description: Its size, such as 10Gi, and at least 512Mi. It can grow if the storage class allows that.
                      type: string
                      maxLength: 9
                      pattern: '^[1-9][0-9]{0,6}[MGT]i?$'
                    storageClassName:
                      description: Its storage class, if not the default one.
                      type: string
                      maxLength: 253
                    whenDeleted:
                      description: Whether the claims and Secrets are deleted together with this resource.
                      type: string
                      enum: [Retain, Delete]
                      default: Retain
                listeners:
                  description: The protocols to serve besides Quorate's own.
                  type: array
                  x-kubernetes-list-type: set
                  maxItems: 5
                  items: { type: string, enum: [etcd, kafka, xds, flagd, http] }
                settings:
                  description: Keys of the table [node], with text, numbers or booleans. Those that the operator sets are refused.
                  type: object
                  maxProperties: 200
                  # A schema cannot list several types.
                  additionalProperties: { x-kubernetes-preserve-unknown-fields: true, maxLength: 4096, maxItems: 0, maxProperties: 0 }
                tls:
                  description: The certificate of the nodes.
                  type: object
                  x-kubernetes-validations:
                    - rule: '!(has(self.validity) && has(self.secretName))'
                      message: set either validity or secretName
                  properties:
                    validity:
                      description: How long a certificate of the operator is valid, from 10s to 8760h. The default is 2160h.
                      type: string
                      pattern: '^[1-9][0-9]{0,7}[smh]$'
                    secretName:
                      description: A Secret with tls.crt, tls.key and ca.crt, to use instead.
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                serviceAccounts:
                  description: Accepts the tokens of Kubernetes' service accounts. Adding or removing this field restarts the pods.
                  type: object
                  required: [audience]
                  properties:
                    audience:
                      description: The audience that a token must have. Use one of its own for each cluster.
                      type: string
                      minLength: 1
                      maxLength: 253
                    bindings:
                      description: The roles of service accounts. Others get nothing.
                      type: array
                      maxItems: 100
                      items:
                        type: object
                        required: [namespace, roles]
                        properties:
                          namespace:
                            description: The namespace of the service account in Kubernetes.
                            type: string
                            maxLength: 63
                            pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                          name:
                            description: Its name. Without one, the binding applies to all of the namespace.
                            type: string
                            maxLength: 253
                            pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                          roles:
                            description: Its roles in Quorate, which must exist.
                            type: array
                            x-kubernetes-list-type: set
                            minItems: 1
                            maxItems: 32
                            items: { type: string, maxLength: 256 }
                backup:
                  description: Scheduled backups.
                  type: object
                  required: [schedule, claimName]
                  properties:
                    schedule:
                      description: When to save one, in the format of cron and in UTC.
                      type: string
                      minLength: 1
                    keep:
                      description: How many to keep.
                      type: integer
                      minimum: 1
                      maximum: 1000000
                      default: 7
                    claimName:
                      description: The claim that receives them, in a folder with the name of this resource.
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                    encryptTo: &encryptTo
                      description: Public keys of age. Without them, nothing is encrypted.
                      type: array
                      maxItems: 16
                      items: { type: string, maxLength: 62, pattern: '^age1[02-9ac-hj-np-z]{58}$' }
                archive:
                  description: Archives the log in object storage. Removing this field deletes no object.
                  type: object
                  required: [url]
                  properties:
                    url:
                      description: Where, as s3://BUCKET/PREFIX. Each cluster needs its own, also a restored one.
                      type: string
                      maxLength: 1024
                      pattern: '^s3://[^/@?]+(/[^?]*)?$'
                    secretName:
                      description: A Secret with the archiver's variables, such as AWS_ACCESS_KEY_ID and AWS_REGION.
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                    serviceAccountName:
                      description: The archiver's service account, if that has access to the bucket.
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                    encryptTo: *encryptTo
                    retention:
                      description: How long a moment can be restored, such as 30d. The default is 7d.
                      type: string
                      maxLength: 6
                      pattern: '^[1-9][0-9]{0,4}[mhd]$'
                restore:
                  description: The backup from which the cluster is created.
                  type: object
                  required: [claimName, path]
                  properties:
                    claimName:
                      description: The claim that has it.
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                    path:
                      description: Its path in that claim.
                      type: string
                      maxLength: 1024
                      pattern: '^[^/]'
                    identitySecretName:
                      description: For an encrypted backup, a Secret with the private key in the key `identity`.
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                resources: &resources
                  description: The requests and limits of the container. A node sizes its budgets from the limit of memory.
                  type: object
                  properties:
                    requests: &quantities
                      type: object
                      maxProperties: 100
                      # Text or any number, such as 0.5. The operator checks it.
                      additionalProperties: { x-kubernetes-preserve-unknown-fields: true, maxLength: 64, maxItems: 0, maxProperties: 0 }
                    limits: *quantities
                nodeSelector: &labels
                  description: Labels and their values.
                  type: object
                  maxProperties: 100
                  additionalProperties: { type: string }
                tolerations: &tolerations
                  description: As in a pod.
                  type: array
                  maxItems: 100
                  items:
                    type: object
                    properties:
                      key: { type: string }
                      operator: { type: string, enum: ['', Equal, Exists, Gt, Lt] }
                      value: { type: string }
                      effect: { type: string, enum: ['', NoSchedule, PreferNoSchedule, NoExecute] }
                      tolerationSeconds: { type: integer }
                imagePullSecrets: &imagePullSecrets
                  description: As in a pod.
                  type: array
                  maxItems: 100
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: { type: string }
                podLabels: &podLabels
                  description: Further labels of the pods.
                  type: object
                  maxProperties: 100
                  additionalProperties: { type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([-_.A-Za-z0-9]*[A-Za-z0-9])?)?$' }
                  x-kubernetes-validations:
                    - rule: >-
                        self.all(key, !key.startsWith('quorate.dev/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/managed-by']))
                      message: the operator sets app.kubernetes.io/name, app.kubernetes.io/managed-by and quorate.dev/*; use other labels
                    - rule: >-
                        self.all(key, !key.startsWith('statefulset.kubernetes.io/') && !key.startsWith('batch.kubernetes.io/')
                        && !(key in ['apps.kubernetes.io/pod-index', 'controller-revision-hash', 'controller-uid', 'job-name']))
                      message: Kubernetes sets the labels of StatefulSets and Jobs; use other labels
                podAnnotations: &podAnnotations
                  description: Further annotations of the pods.
                  type: object
                  maxProperties: 100
                  additionalProperties: { type: string }
                  x-kubernetes-validations:
                    - rule: self.all(key, !key.startsWith('quorate.dev/'))
                      message: the operator sets quorate.dev/*; use other annotations
                affinity: &affinity
                  description: As in a pod. Jobs do not inherit podAntiAffinity.
                  type: object
                  properties:
                    nodeAffinity:
                      type: object
                      properties:
                        requiredDuringSchedulingIgnoredDuringExecution:
                          type: object
                          required: [nodeSelectorTerms]
                          properties:
                            nodeSelectorTerms:
                              type: array
                              maxItems: 20
                              items: &nodeTerm
                                type: object
                                properties:
                                  matchExpressions: &expressions
                                    type: array
                                    maxItems: 20
                                    items:
                                      type: object
                                      required: [key, operator]
                                      properties:
                                        key: { type: string }
                                        operator: { type: string, enum: [In, NotIn, Exists, DoesNotExist, Gt, Lt] }
                                        values: &strings { type: array, maxItems: 100, items: { type: string } }
                                  matchFields: *expressions
                        preferredDuringSchedulingIgnoredDuringExecution:
                          type: array
                          maxItems: 20
                          items:
                            type: object
                            required: [weight, preference]
                            properties:
                              weight: &weight { type: integer, minimum: 1, maximum: 100 }
                              preference: *nodeTerm
                    podAffinity: &podAffinity
                      type: object
                      properties:
                        requiredDuringSchedulingIgnoredDuringExecution:
                          type: array
                          maxItems: 20
                          items: &podTerm
                            type: object
                            required: [topologyKey]
                            properties:
                              topologyKey: { type: string }
                              labelSelector: &selector
                                type: object
                                properties:
                                  matchLabels: *labels
                                  matchExpressions: *expressions
                              namespaceSelector: *selector
                              namespaces: *strings
                              matchLabelKeys: *strings
                              mismatchLabelKeys: *strings
                        preferredDuringSchedulingIgnoredDuringExecution:
                          type: array
                          maxItems: 20
                          items:
                            type: object
                            required: [weight, podAffinityTerm]
                            properties:
                              weight: *weight
                              podAffinityTerm: *podTerm
                    podAntiAffinity: *podAffinity
                topologySpreadConstraints: &topologySpreadConstraints
                  description: As in a pod. They replace the nodes' spread over machines and zones, and by default select the nodes.
                  type: array
                  maxItems: 20
                  items:
                    type: object
                    required: [topologyKey, maxSkew, whenUnsatisfiable]
                    properties:
                      topologyKey: { type: string }
                      maxSkew: { type: integer, minimum: 1 }
                      whenUnsatisfiable: { type: string, enum: [DoNotSchedule, ScheduleAnyway] }
                      labelSelector: *selector
                      matchLabelKeys: *strings
                      minDomains: { type: integer, minimum: 1 }
                      nodeAffinityPolicy: { type: string, enum: [Honor, Ignore] }
                      nodeTaintsPolicy: { type: string, enum: [Honor, Ignore] }
                priorityClassName: &name
                  description: As in a pod.
                  type: string
                  maxLength: 253
                  pattern: '^([a-z0-9]([-.a-z0-9]*[a-z0-9])?)?$'
                serviceAccountName: *name
                podSecurityContext: &podSecurityContext
                  description: The securityContext of the pod. Fields that it lacks keep their restricted defaults.
                  type: object
                  properties:
                    runAsUser: &id { type: integer, minimum: 0, maximum: 2147483647 }
                    runAsGroup: *id
                    runAsNonRoot: { type: boolean }
                    fsGroup: *id
                    fsGroupChangePolicy: { type: string, enum: [Always, OnRootMismatch] }
                    supplementalGroups: { type: array, maxItems: 100, items: *id }
                    supplementalGroupsPolicy: { type: string, enum: [Merge, Strict] }
                    seccompProfile: &profile
                      type: object
                      required: [type]
                      properties:
                        type: { type: string, enum: [RuntimeDefault, Localhost, Unconfined] }
                        localhostProfile: { type: string }
                    appArmorProfile: *profile
                    seLinuxOptions: &seLinux
                      type: object
                      properties:
                        user: { type: string }
                        role: { type: string }
                        type: { type: string }
                        level: { type: string }
                    seLinuxChangePolicy: { type: string, enum: [MountOption, Recursive] }
                    sysctls: &options
                      type: array
                      maxItems: 100
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: { type: string }
                          value: { type: string }
                securityContext: &securityContext
                  description: The securityContext of the container. Fields that it lacks keep their restricted defaults.
                  type: object
                  properties:
                    runAsUser: *id
                    runAsGroup: *id
                    runAsNonRoot: { type: boolean }
                    allowPrivilegeEscalation: { type: boolean }
                    privileged: { type: boolean }
                    readOnlyRootFilesystem: { type: boolean }
                    procMount: { type: string, enum: [Default, Unmasked] }
                    capabilities:
                      type: object
                      properties:
                        add: *strings
                        drop: *strings
                    seccompProfile: *profile
                    appArmorProfile: *profile
                    seLinuxOptions: *seLinux
                dnsPolicy: &dnsPolicy
                  description: As in a pod. The pods must still resolve the names of the cluster's Services.
                  type: string
                  enum: [ClusterFirstWithHostNet, Default, None, ClusterFirst]
                dnsConfig: &dnsConfig
                  description: As in a pod.
                  type: object
                  properties:
                    nameservers: *strings
                    searches: *strings
                    options: *options
                jobs:
                  description: >-
                    How the pods of jobs differ from those of the nodes. Labels, annotations and security contexts are merged with
                    the nodes'; any other field replaces theirs. A change restarts no node.
                  type: object
                  properties:
                    resources: *resources
                    nodeSelector: *labels
                    tolerations: *tolerations
                    imagePullSecrets: *imagePullSecrets
                    podLabels: *podLabels
                    podAnnotations: *podAnnotations
                    affinity: *affinity
                    topologySpreadConstraints: *topologySpreadConstraints
                    priorityClassName: *name
                    serviceAccountName: *name
                    podSecurityContext: *podSecurityContext
                    securityContext: *securityContext
                    dnsPolicy: *dnsPolicy
                    dnsConfig: *dnsConfig
                paused:
                  description: The operator only reports the status, and changes nothing.
                  type: boolean
            status:
              type: object
              properties:
                observedGeneration: { type: integer }
                clusterId: { type: string }
                version: { type: string, description: The last version with which all pods were ready. }
                featureLevel: { type: integer }
                leader: { type: string, description: The pod of the leader. }
                readyMembers: { type: integer, description: The voters that are ready and have caught up. }
                step: { type: string, description: The running operation. }
                members:
                  type: array
                  items:
                    type: object
                    properties:
                      pod: { type: string }
                      id: { type: integer }
                      state: { type: string }
                conditions:
                  description: Ready, Progressing, Degraded and SpecValid.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: { type: string }
                      status: { type: string }
                      reason: { type: string }
                      message: { type: string }
                      observedGeneration: { type: integer }
                      lastTransitionTime: { type: string, format: date-time }
