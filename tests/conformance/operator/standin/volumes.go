package standin

// A pod's volumes and variables.

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"quorate/conformance/controlplane"
)

// sandbox prepares the volumes of a container, and describes its process.
func (w *worker) sandbox(c container, image Image) (box Sandbox, err error) {
	if len(c.Command) > 0 && c.Command[0] != image.Path {
		return box, fmt.Errorf("the image has no program %s", c.Command[0])
	}
	box = Sandbox{Image: image, Options: []string{"--hostname", cmp.Or(w.pod.Spec.Hostname, w.pod.Metadata.Name)}}
	if _, err := w.project(); err != nil {
		return box, err
	}
	for _, v := range w.pod.Spec.Volumes {
		folder, readOnly := filepath.Join(w.dir, v.Name), v.EmptyDir == nil
		if v.PersistentVolumeClaim != nil {
			var claim Claim
			if err := w.call("GET", "persistentvolumeclaims/"+v.PersistentVolumeClaim.ClaimName, "", &claim); err != nil {
				return box, err
			}
			folder, readOnly = w.Folder(claim), v.PersistentVolumeClaim.ReadOnly
		}
		for _, mount := range c.VolumeMounts {
			if mount.Name != v.Name {
				continue
			}
			option := "--bind"
			if readOnly || mount.ReadOnly {
				option = "--ro-bind"
			}
			box.Options = append(box.Options, option, filepath.Join(folder, mount.SubPath), mount.MountPath)
		}
	}
	variables, err := w.variables(c)
	for name, value := range variables {
		box.Env = append(box.Env, name+"="+value)
	}
	for _, arg := range append(c.Command[min(1, len(c.Command)):], c.Args...) {
		box.Args = append(box.Args, expand(arg, variables))
	}
	return box, err
}

func (w *worker) variables(c container) (map[string]string, error) {
	host, port, err := net.SplitHostPort(w.plane.Address)
	variables := map[string]string{"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port}
	for _, from := range c.EnvFrom {
		var secret Secret
		err = errors.Join(err, w.call("GET", "secrets/"+from.SecretRef.Name, "", &secret))
		for name, value := range secret.Data {
			variables[name] = string(value)
		}
	}
	for _, variable := range c.Env {
		value, failure := expand(variable.Value, variables), error(nil)
		if from := variable.ValueFrom; from != nil && from.SecretKeyRef != nil {
			var secret Secret
			failure = w.call("GET", "secrets/"+from.SecretKeyRef.Name, "", &secret)
			value = string(secret.Data[from.SecretKeyRef.Key])
		} else if from != nil {
			value, failure = w.field(from.FieldRef)
		}
		variables[variable.Name], err = value, errors.Join(err, failure)
	}
	return variables, err
}

var reference = regexp.MustCompile(`\$\$|\$\([^)]*\)`)

// expand replaces each $(NAME) that is defined, and each $$.
func expand(text string, variables map[string]string) string {
	return reference.ReplaceAllStringFunc(text, func(match string) string {
		if match == "$$" {
			return "$"
		}
		if value, ok := variables[match[2:len(match)-1]]; ok {
			return value
		}
		return match
	})
}

func (w *worker) field(ref fieldRef) (string, error) {
	m := w.pod.Metadata
	switch path, key, _ := strings.Cut(strings.TrimSuffix(ref.FieldPath, "']"), "['"); path {
	case "metadata.name":
		return m.Name, nil
	case "metadata.namespace":
		return m.Namespace, nil
	case "metadata.uid":
		return m.UID, nil
	case "metadata.labels":
		return m.Labels[key], nil
	case "status.podIP":
		return w.pod.Status.PodIP, nil
	}
	return "", fmt.Errorf("the stand-in does not know the field %q", ref.FieldPath)
}

// project creates or updates the folders of all volumes except claims, and reports whether one has changed.
func (w *worker) project() (changed bool, err error) {
	for _, v := range w.pod.Spec.Volumes {
		folder, sources, files := filepath.Join(w.dir, v.Name), []source{v.source}, map[string][]byte{}
		if err := os.MkdirAll(folder, 0o755); err != nil {
			return changed, err
		}
		if v.PersistentVolumeClaim != nil || v.EmptyDir != nil {
			continue
		}
		if v.Projected != nil {
			sources = v.Projected.Sources
		}
		for _, source := range sources {
			if err := w.read(source, files); err != nil {
				return changed, fmt.Errorf("volume %s: %w", v.Name, err)
			}
		}
		if !maps.EqualFunc(files, w.projected[v.Name], bytes.Equal) {
			if err := swap(folder, files, w.projected[v.Name]); err != nil {
				return changed, err
			}
			w.projected[v.Name], changed = files, true
		}
	}
	return changed, nil
}

// read adds the files of a source.
func (w *worker) read(from source, files map[string][]byte) (err error) {
	var secret Secret
	switch {
	case from.ServiceAccountToken != nil:
		if w.token.Status.Token == "" {
			err = w.call("POST", "serviceaccounts/"+w.pod.Spec.ServiceAccountName+"/token", `{"spec": {"expirationSeconds": 86400}}`, &w.token)
		}
		files[from.ServiceAccountToken.Path] = []byte(w.token.Status.Token)
		return err
	case from.DownwardAPI != nil:
		for _, item := range from.DownwardAPI.Items {
			value, failure := w.field(item.FieldRef)
			files[item.Path], err = []byte(value), errors.Join(err, failure)
		}
		return err
	case from.Secret != nil:
		err = w.call("GET", "secrets/"+from.Secret.Name+from.Secret.SecretName, "", &secret)
	case from.ConfigMap != nil:
		var config struct{ Data map[string]string }
		err = w.call("GET", "configmaps/"+from.ConfigMap.Name, "", &config)
		secret.Data = map[string][]byte{}
		for key, value := range config.Data {
			secret.Data[key] = []byte(value)
		}
	default:
		return errors.New("the stand-in does not know this kind of volume")
	}
	selection := cmp.Or(from.Secret, from.ConfigMap)
	if err != nil && !(selection.Optional && controlplane.HasCode(err, 404)) {
		return err
	}
	if len(selection.Items) == 0 {
		maps.Copy(files, secret.Data)
	}
	for _, item := range selection.Items {
		if value, ok := secret.Data[item.Key]; ok {
			files[item.Path] = value
		} else if !selection.Optional {
			return fmt.Errorf("there is no key %s", item.Key)
		}
	}
	return nil
}

// swap replaces all files at once, as kubelet does: each is a link through the link ..data.
func swap(folder string, files, before map[string][]byte) error {
	version, err := os.MkdirTemp(folder, "..version")
	if err != nil {
		return err
	}
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(version, name), text, 0o440))
	}
	next := filepath.Join(folder, "..next")
	err = errors.Join(err, os.Symlink(filepath.Base(version), next), os.Rename(next, filepath.Join(folder, "..data")))
	for name := range files {
		if _, ok := before[name]; !ok {
			err = errors.Join(err, os.Symlink("..data/"+name, filepath.Join(folder, name)))
		}
	}
	for name := range before {
		if _, ok := files[name]; !ok {
			err = errors.Join(err, os.Remove(filepath.Join(folder, name)))
		}
	}
	return err
}
