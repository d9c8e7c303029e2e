package standin

// The life of one pod: its containers, probes, restarts, status and deletion.

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"quorate/conformance/controlplane"
)

const (
	// backOff is the pause before a container restarts. That of kubelet grows to five minutes.
	backOff = time.Second
	// refresh is the interval at which each pod, by its own clock, reads its Secrets and ConfigMaps. That of kubelet is a minute.
	refresh = 5 * time.Second
)

type worker struct {
	*StandIn
	pod     Pod
	dir     string
	deleted atomic.Bool
	process atomic.Pointer[Process]

	token     struct{ Status struct{ Token string } }
	projected map[string]map[string][]byte // by volume and file
	statuses  map[string]object            // by container
	ready     bool
	// The times at which the pod was admitted, and at which its readiness last changed.
	admitted, transition string
}

func newWorker(s *StandIn, pod Pod) *worker {
	return &worker{
		StandIn: s, pod: pod, dir: filepath.Join(s.dir, "pods", pod.Metadata.UID), admitted: now(), transition: now(),
		projected: map[string]map[string][]byte{}, statuses: map[string]object{},
	}
}

func (w *worker) call(method, path, body string, result any) error {
	return w.plane.Call(method, "/api/v1/namespaces/"+w.pod.Metadata.Namespace+"/"+path, body, result)
}

// write repeats a change of the pod until it succeeds or the pod is gone.
func (w *worker) write(method, path string, body object) {
	for ok := true; ok; ok = w.sleep(tick) {
		err := w.call(method, "pods/"+w.pod.Metadata.Name+path, encode(body), nil)
		if controlplane.HasCode(err, 422) && !strings.Contains(err.Error(), "metadata.uid") {
			w.t.Errorf("the status of %s is invalid: %v", w.pod.Metadata.Name, err)
		}
		if refusal, ok := err.(controlplane.Refusal); err == nil || ok && refusal.Code < 429 {
			return
		}
	}
}

func (w *worker) run() {
	for _, c := range append(w.pod.Spec.InitContainers, w.pod.Spec.Containers...) {
		w.statuses[c.Name] = object{"name": c.Name, "image": c.Image, "restartCount": 0, "state": waiting("ContainerCreating", "")}
	}
	phase := "Succeeded"
	for i, c := range append(w.pod.Spec.InitContainers, w.pod.Spec.Containers[0]) {
		if !w.runContainer(c, i < len(w.pod.Spec.InitContainers)) {
			phase = "Failed"
			break
		}
	}
	w.report(phase)
	for !w.deleted.Load() && w.sleep(tick) {
	}
	w.write("DELETE", "", object{"gracePeriodSeconds": 0, "preconditions": object{"uid": w.pod.Metadata.UID}})
}

func waiting(reason, message string) object {
	return object{"waiting": object{"reason": reason, "message": message}}
}

// runContainer starts a container as often as the pod's policy demands, and reports whether it has succeeded.
func (w *worker) runContainer(c container, isInit bool) bool {
	status, phase, starts := w.statuses[c.Name], "Pending", 0
	for ok := true; ok && !w.deleted.Load(); ok = w.sleep(backOff) {
		process, reason, err := w.start(c)
		if err != nil {
			status["state"] = waiting(reason, err.Error())
			w.report(phase)
			continue
		}
		if !isInit {
			phase = "Running"
		}
		started := now()
		status["state"], status["restartCount"] = object{"running": object{"startedAt": started}}, starts
		starts++
		w.report(phase)
		w.supervise(c, process, isInit)
		w.setReady(c, false)
		status["state"] = object{"terminated": object{"exitCode": process.Code, "startedAt": started, "finishedAt": now()}}
		policy := w.pod.Spec.RestartPolicy
		if w.deleted.Load() || policy == "Never" || process.Code == 0 && (isInit || policy == "OnFailure") {
			return process.Code == 0
		}
		status["lastState"], status["state"] = status["state"], waiting("CrashLoopBackOff", "")
		w.report(phase)
	}
	return false
}

// start runs a container with its output in WORK/pods/POD.log, or returns the reason why it must wait.
func (w *worker) start(c container) (*Process, string, error) {
	image, ok := w.images[c.Image]
	if !ok {
		return nil, "ImagePullBackOff", fmt.Errorf("there is no image %q", c.Image)
	}
	box, err := w.sandbox(c, image)
	if err != nil {
		return nil, "ContainerCreating", err
	}
	logs := filepath.Join(os.Getenv("WORK"), "pods")
	_ = os.MkdirAll(logs, 0o755) // The next call reports the error.
	log, err := os.OpenFile(filepath.Join(logs, w.pod.Metadata.Name+".log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, "RunContainerError", err
	}
	defer log.Close()
	fmt.Fprintln(log, "==", now(), w.pod.Status.PodIP, c.Image, box.Args)
	box.Stdout, box.Stderr = log, log
	w.observe(Starting, w.pod)
	process, err := w.Run(box)
	w.process.Store(process)
	return process, "RunContainerError", err
}

// supervise probes a container and updates its files, until it ends.
func (w *worker) supervise(c container, process *Process, isInit bool) {
	startup, liveness, readiness := w.prober(c, c.StartupProbe), w.prober(c, c.LivenessProbe), w.prober(c, c.ReadinessProbe)
	refreshed, started := time.Now(), false
	for {
		select {
		case <-process.Ended:
			return
		case <-time.After(tick):
		}
		if w.deleted.Load() {
			w.observe(Stopping, w.pod)
			w.terminate(process)
			return
		}
		if time.Since(refreshed) > refresh {
			// A container keeps its files if their source is missing.
			if changed, _ := w.project(); changed {
				w.observe(Projected, w.pod)
			}
			refreshed = time.Now()
		}
		alive := liveness
		if !started {
			alive = startup
		}
		passed, failed := alive()
		if failed {
			w.terminate(process)
			return
		}
		if started = started || passed; !started || isInit {
			continue
		}
		if passed, failed := readiness(); passed && !w.ready || failed && w.ready {
			if w.setReady(c, passed); passed {
				w.observe(Ready, w.pod)
			}
			w.report("Running")
		}
	}
}

func (w *worker) terminate(process *Process) {
	process.Signal(syscall.SIGTERM)
	select {
	case <-process.Ended:
	case <-time.After(time.Duration(w.pod.Spec.TerminationGracePeriodSeconds) * time.Second):
		process.Kill()
	}
}

// prober returns a function that runs a probe if it is due. A probe has failed once it reaches its threshold.
func (w *worker) prober(c container, p *probe) func() (passed, failed bool) {
	if p == nil {
		return func() (bool, bool) { return true, false }
	}
	port := p.HTTPGet.Port
	for _, named := range c.Ports {
		if port == named.Name {
			port = named.ContainerPort
		}
	}
	url := fmt.Sprintf("%s://%s:%v%s", strings.ToLower(p.HTTPGet.Scheme), w.pod.Status.PodIP, port, p.HTTPGet.Path)
	client := http.Client{
		Timeout:   time.Duration(p.TimeoutSeconds) * time.Second,
		Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	}
	due, failures := time.Now().Add(time.Duration(p.InitialDelaySeconds)*time.Second), 0
	return func() (bool, bool) {
		if time.Now().Before(due) {
			return false, false
		}
		due = time.Now().Add(time.Duration(p.PeriodSeconds) * time.Second)
		failures++
		if response, err := client.Get(url); err == nil {
			if response.Body.Close(); response.StatusCode < 400 {
				failures = 0
			}
		}
		return failures == 0, failures >= p.FailureThreshold
	}
}

func (w *worker) setReady(c container, ready bool) {
	if w.statuses[c.Name]["ready"] = ready; ready != w.ready {
		w.ready, w.transition = ready, now()
	}
}

func (w *worker) report(phase string) {
	statuses := func(containers []container) (all []object) {
		for _, c := range containers {
			all = append(all, w.statuses[c.Name])
		}
		return all
	}
	ready := "False"
	if w.ready {
		ready = "True"
	}
	// With the UID, the report cannot reach a later pod of the same name.
	w.write("PATCH", "/status", object{"metadata": object{"uid": w.pod.Metadata.UID}, "status": object{
		"phase": phase, "podIP": w.pod.Status.PodIP, "podIPs": []object{{"ip": w.pod.Status.PodIP}}, "startTime": w.admitted,
		"initContainerStatuses": statuses(w.pod.Spec.InitContainers), "containerStatuses": statuses(w.pod.Spec.Containers),
		"conditions": []object{
			{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": ready, "lastTransitionTime": w.transition},
		},
	}})
}
