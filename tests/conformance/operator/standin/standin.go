// Package standin does the work of kubelet, a volume provisioner and the cluster's DNS, on machines where pods cannot start.
//
// Each container is a process in a sandbox of bubblewrap, with an empty root and the pod's mounts. Each pod has a new
// loopback address. Volumes are folders, and DNS is the file /etc/hosts of the sandboxes. There are no network
// namespaces, cluster IPs, resource limits or file owners, and a pod has one container besides its init containers.
package standin

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/controlplane"
	"quorate/conformance/rig"
)

const (
	nodes = 5
	tick  = 100 * time.Millisecond
	// heartbeat is the interval of the nodes' reports.
	heartbeat = 10 * time.Second
	// hostsBytes is the constant length of /etc/hosts, so that no reader finds the file empty.
	hostsBytes = 4096
)

// Image is a program, the path that it has in its image, and the image's variables.
type Image struct {
	Program, Path string
	Env           []string
	// Files are the image's other files, by their paths in it.
	Files map[string]string
}

// Kind is what happened to a pod.
type Kind string

// The kinds of events.
const (
	Starting  Kind = "starting"  // A container is about to start.
	Ready     Kind = "ready"     // The readiness probe has begun to pass.
	Projected Kind = "projected" // The files of a Secret or ConfigMap have changed under a running container.
	Stopping  Kind = "stopping"  // The pod is deleted, and is about to get SIGTERM.
)

// StandIn runs the pods of a control plane.
type StandIn struct {
	t      *testing.T
	plane  *controlplane.Plane
	images map[string]Image
	// observe is called before the stand-in continues with the pod.
	observe func(Kind, Pod)
	dir     string
	// network is the second byte of the pods' addresses.
	network int
	tasks   sync.WaitGroup

	mutex    sync.Mutex
	pods     []Pod
	services []service
	workers  map[string]*worker // by the pod's UID
}

// Start registers nodes and a default storage class, and runs pods until the test ends. Other images never start.
func Start(t *testing.T, plane *controlplane.Plane, images map[string]Image, observe func(Kind, Pod)) *StandIn {
	s := &StandIn{
		t: t, plane: plane, images: images, observe: observe,
		dir: rig.Dir(t), network: 1 + rand.IntN(254), workers: map[string]*worker{},
	}
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, "host.conf"), []byte("multi on\n"), 0o644))
	s.writeHosts()
	require.NoError(t, plane.Call("POST", "/apis/storage.k8s.io/v1/storageclasses", `{"provisioner": "quorate.test/folders", "allowVolumeExpansion": true,
		"metadata": {"name": "folders", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}}`, nil))
	t.Cleanup(s.tasks.Wait)
	for i := range nodes {
		require.NoError(t, plane.Call("POST", "/api/v1/nodes", fmt.Sprintf(`{"metadata": {"name": "node-%d", "labels":
			{"kubernetes.io/hostname": "node-%[1]d", "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"}},
			"status": {"capacity": {"cpu": "64", "memory": "256Gi", "pods": "110"}}}`, i), nil))
		s.tasks.Go(func() { s.keepReady(fmt.Sprint("node-", i)) })
	}
	follow(s, "/api/v1/persistentvolumeclaims", s.provision)
	follow(s, "/api/v1/services", func(services []service) error {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.services = services
		s.writeHosts()
		return nil
	})
	follow(s, "/api/v1/pods", s.admit)
	return s
}

// sleep returns false if the test has ended.
func (s *StandIn) sleep(duration time.Duration) bool {
	select {
	case <-s.t.Context().Done():
		return false
	case <-time.After(duration):
		return true
	}
}

// follow passes a collection to a function after each change, and again after an error.
func follow[T any](s *StandIn, path string, handle func([]T) error) {
	s.tasks.Go(func() {
		for s.sleep(tick) {
			var list List[T]
			if s.plane.Call("GET", path, "", &list) != nil || handle(list.Items) != nil {
				continue
			}
			ctx, cancel := context.WithCancel(s.t.Context())
			if changes, err := s.plane.Open(ctx, "GET", path+"?watch=true&resourceVersion="+list.Metadata.ResourceVersion, ""); err == nil {
				_, _ = changes.Read(make([]byte, 1)) // A change and an error both call for a new list.
				changes.Close()
			}
			cancel()
		}
	})
}

func (s *StandIn) keepReady(node string) {
	for ok := true; ok; ok = s.sleep(heartbeat) {
		// The next report repeats one that fails.
		_ = s.plane.Call("PATCH", "/api/v1/nodes/"+node+"/status",
			fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": %q}]}}`, now()), nil)
	}
}

// provision creates a volume for each new claim. The controller manager binds them.
func (s *StandIn) provision(claims []Claim) error {
	for _, claim := range claims {
		if claim.Spec.VolumeName != "" {
			continue
		}
		m := claim.Metadata
		if err := os.MkdirAll(filepath.Join(s.Folder(claim), "lost+found"), 0o755); err != nil {
			return err
		}
		err := s.plane.Call("POST", "/api/v1/persistentvolumes", encode(object{
			"metadata": object{"name": "pvc-" + m.UID},
			"spec": object{
				"storageClassName": "folders", "accessModes": claim.Spec.AccessModes, "capacity": claim.Spec.Resources.Requests,
				"claimRef": object{"namespace": m.Namespace, "name": m.Name, "uid": m.UID}, "hostPath": object{"path": s.Folder(claim)},
			},
		}), nil)
		if err != nil && !controlplane.HasCode(err, 409) {
			return err
		}
	}
	return nil
}

// Folder returns the volume of a claim.
func (s *StandIn) Folder(claim Claim) string {
	return filepath.Join(s.dir, "volumes", claim.Metadata.UID)
}

// admit starts a worker for each newly scheduled pod, and notifies the workers of deleted pods.
func (s *StandIn) admit(pods []Pod) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.pods = pods
	s.writeHosts()
	wanted := map[string]bool{}
	for _, pod := range pods {
		uid := pod.Metadata.UID
		wanted[uid] = pod.Metadata.DeletionTimestamp == ""
		if pod.Spec.NodeName != "" && s.workers[uid] == nil {
			number := len(s.workers)
			pod.Status.PodIP = fmt.Sprintf("127.%d.%d.%d", s.network, number/250, 2+number%250)
			s.workers[uid] = newWorker(s, pod)
			s.tasks.Go(s.workers[uid].run)
		}
	}
	for uid, w := range s.workers {
		if !wanted[uid] {
			w.deleted.Store(true)
		}
	}
	return nil
}

// writeHosts gives each service the addresses of its pods, and names the pods of headless services. It does not use
// EndpointSlices, because they refuse loopback addresses.
func (s *StandIn) writeHosts() {
	var text strings.Builder
	for _, service := range s.services {
		domain := service.Metadata.Name + "." + service.Metadata.Namespace + ".svc"
		for _, pod := range s.pods {
			if !service.publishes(pod) {
				continue
			}
			fmt.Fprintln(&text, pod.Status.PodIP, domain)
			if service.Spec.ClusterIP == "None" && pod.Spec.Subdomain == service.Metadata.Name {
				fmt.Fprintln(&text, pod.Status.PodIP, pod.Spec.Hostname+"."+domain)
			}
		}
	}
	// The sandboxes have mounted this file, so a rename would not reach them.
	file, err := os.OpenFile(filepath.Join(s.dir, "hosts"), os.O_CREATE|os.O_WRONLY, 0o644)
	if err == nil {
		defer file.Close()
		_, err = file.WriteString(text.String() + strings.Repeat("\n", hostsBytes-text.Len()))
	}
	if err != nil {
		s.t.Errorf("cannot write the hosts: %v", err)
	}
}

// Kill sends SIGKILL to the running container of a pod, and reports whether there was one.
func (s *StandIn) Kill(pod Pod) bool {
	s.mutex.Lock()
	w := s.workers[pod.Metadata.UID]
	s.mutex.Unlock()
	return w != nil && w.process.Load() != nil && w.process.Load().Kill()
}
