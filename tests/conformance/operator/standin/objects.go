package standin

// The fields of Kubernetes' objects that the stand-in and the tests read.

import (
	"encoding/json"
	"slices"
	"time"
)

type object = map[string]any

func encode(value object) string {
	text, _ := json.Marshal(value) // The callers pass only maps, lists, strings and numbers.
	return string(text)
}

func now() string { return time.Now().UTC().Format(time.RFC3339) }

// Metadata is that of any object.
type Metadata struct {
	Name, Namespace, UID, ResourceVersion, DeletionTimestamp string
	Generation                                               int
	Labels, Annotations                                      map[string]string
}

// List is a collection.
type List[T any] struct {
	Metadata Metadata
	Items    []T
}

// Condition is one of the conditions in a status.
type Condition struct{ Type, Status, Reason, Message string }

// Conditions are those of a status.
type Conditions []Condition

// Get returns the condition of a type; it is empty if there is none.
func (c Conditions) Get(kind string) Condition {
	if i := slices.IndexFunc(c, func(c Condition) bool { return c.Type == kind }); i >= 0 {
		return c[i]
	}
	return Condition{}
}

// Claim is a PersistentVolumeClaim.
type Claim struct {
	Metadata Metadata
	Spec     struct {
		VolumeName  string
		AccessModes []string
		Resources   struct{ Requests map[string]string }
	}
}

// Secret is a Secret.
type Secret struct{ Data map[string][]byte }

// Pod is a Pod.
type Pod struct {
	Metadata Metadata
	Spec     struct {
		NodeName, Hostname, Subdomain, ServiceAccountName, RestartPolicy string
		TerminationGracePeriodSeconds                                    int
		InitContainers, Containers                                       []container
		Volumes                                                          []volume
	}
	Status struct {
		Phase, PodIP      string
		Conditions        Conditions
		ContainerStatuses []struct {
			State map[string]struct{ Reason, Message string }
		}
	}
}

// IsReady reports whether a pod is ready and not deleted.
func (p Pod) IsReady() bool {
	return p.Status.Conditions.Get("Ready").Status == "True" && p.Metadata.DeletionTimestamp == ""
}

type container struct {
	Name, Image   string
	Command, Args []string
	Env           []struct {
		Name, Value string
		ValueFrom   *struct {
			FieldRef     fieldRef
			SecretKeyRef *struct{ Name, Key string }
		}
	}
	EnvFrom []struct{ SecretRef struct{ Name string } }
	Ports   []struct {
		Name          string
		ContainerPort int
	}
	VolumeMounts []struct {
		Name, MountPath, SubPath string
		ReadOnly                 bool
	}
	StartupProbe, LivenessProbe, ReadinessProbe *probe
}

type fieldRef struct{ FieldPath string }

type probe struct {
	HTTPGet struct {
		Scheme, Path string
		Port         any
	}
	InitialDelaySeconds, PeriodSeconds, TimeoutSeconds, FailureThreshold int
}

type volume struct {
	Name string
	source
	Projected             *struct{ Sources []source }
	PersistentVolumeClaim *struct {
		ClaimName string
		ReadOnly  bool
	}
	EmptyDir *struct{}
}

// source is something that becomes files.
type source struct {
	Secret, ConfigMap, DownwardAPI *struct {
		Name, SecretName string
		Optional         bool
		Items            []struct {
			Key, Path string
			FieldRef  fieldRef
		}
	}
	ServiceAccountToken *struct{ Path string }
}

type service struct {
	Metadata Metadata
	Spec     struct {
		ClusterIP                string
		Selector                 map[string]string
		PublishNotReadyAddresses bool
	}
}

func (s service) publishes(pod Pod) bool {
	for label, value := range s.Spec.Selector {
		if pod.Metadata.Labels[label] != value {
			return false
		}
	}
	return len(s.Spec.Selector) > 0 && pod.Metadata.Namespace == s.Metadata.Namespace && pod.Status.PodIP != "" &&
		(pod.Status.Phase == "Pending" || pod.Status.Phase == "Running") && (pod.IsReady() || s.Spec.PublishNotReadyAddresses)
}
