package operator

// The steps that create a second cluster.

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/operator/standin"
)

func (w *world) createSecret(t *testing.T, name string, data map[string][]byte) {
	text, err := json.Marshal(data)
	require.NoError(t, err)
	w.must(t, "POST", core+"secrets", fmt.Sprintf(`{"metadata": {"name": %q}, "data": %s}`, name, text))
}

// backUp waits for a scheduled, encrypted backup, and returns its path on the claim `backups`.
func backUp(t *testing.T, c qc, publicKey string) string {
	c.must(t, "POST", core+"persistentvolumeclaims", `{"metadata": {"name": "backups"},
		"spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}}`)
	folder := filepath.Join(c.folder(t, "backups"), c.name)
	require.NoError(t, os.MkdirAll(folder, 0o755))
	// These files save the test from waiting for three backups.
	const oldest, older, foreign = "quorate-20200101T030000Z.qrb", "quorate-20200102T030000Z.qrb", "notes.txt"
	for _, name := range []string{oldest, older, foreign} {
		require.NoError(t, os.WriteFile(filepath.Join(folder, name), nil, 0o600))
	}
	c.change(t, fmt.Sprintf(`"backup": {"schedule": "* * * * *", "keep": 2, "claimName": "backups", "encryptTo": [%q]}`, publicKey))
	cronJobs := "/apis/batch/v1/namespaces/team/cronjobs"
	await(t, "a backup has succeeded", func() error {
		job := get[struct {
			Status struct{ LastSuccessfulTime string }
		}](t, c.world, cronJobs+"/"+c.name+"-backup")
		return unless(job.Status.LastSuccessfulTime != "", "%s", describe(get[standin.List[standin.Pod]](t, c.world, core+"pods").Items))
	})
	requireBackupIsReported(t, c)
	c.change(t, `"backup": null`)
	await(t, "the backups have ended", func() error {
		left := len(uids(t, c.world, cronJobs)) + len(get[standin.List[any]](t, c.world, core+"pods?labelSelector=job-name").Items)
		return unless(left == 0, "%d objects are left", left)
	})
	files, err := filepath.Glob(filepath.Join(folder, "*.qrb*"))
	require.NoError(t, err)
	require.Len(t, files, 2)
	require.NoFileExists(t, filepath.Join(folder, oldest))
	require.FileExists(t, filepath.Join(folder, foreign))
	return filepath.Join(c.name, filepath.Base(files[1]))
}

func backUpAndRestore(t *testing.T, c qc) {
	c.awaitWrite(t)
	acknowledged := c.revision(t)
	keyFile := filepath.Join(t.TempDir(), "backup.key")
	publicKey, err := exec.Command(os.Getenv("ARCHIVE_PROGRAM"), "keygen", keyFile).Output()
	require.NoError(t, err)
	identity, err := os.ReadFile(keyFile)
	require.NoError(t, err)
	c.createSecret(t, "backup-key", map[string][]byte{"identity": identity})
	path := backUp(t, c, string(bytes.TrimSpace(publicKey)))
	require.Equal(t, ".age", filepath.Ext(path))
	verify := exec.Command(release.Program, "backup", "verify", "--output=json", "--identity", keyFile, filepath.Join(c.folder(t, "backups"), path))
	verify.Env = append(os.Environ(), "PATH="+filepath.Dir(os.Getenv("ARCHIVE_PROGRAM")))
	output, err := verify.Output()
	require.NoError(t, err)
	var backup struct{ Header struct{ Revision int } }
	require.NoError(t, json.Unmarshal(output, &backup))
	require.GreaterOrEqual(t, backup.Header.Revision, acknowledged)

	original, restored := c.resource(t).Status, qc{c.world, "restored"}
	c.createSecret(t, "restored-admin", map[string][]byte{"token": c.admin(t)["token"]})
	c.disturb(t, func() {
		require.NoError(t, restored.create(fmt.Sprintf(`"size": 3, "version": %q, "storage": {"size": "1Gi"},
			"restore": {"claimName": "backups", "path": %q, "identitySecretName": "backup-key"}, %s`, original.Version, path, calm)))
		restored.until(t, "it is ready", func(r resource) bool { return r.is("Ready", "True") })
		// Until then, `quorate status` exits with 1.
		await(t, "the retention is released", func() error {
			_, err := restored.quorate(t, "restore", "release", "--retention")
			return err
		})
		status := restored.settle(t).Status
		require.NotEqual(t, original.ClusterID, status.ClusterID)
		require.Equal(t, original.FeatureLevel, status.FeatureLevel)
	})
	// The benchmark writes each key once.
	requireSame(t, slices.DeleteFunc(c.keys(t), func(k key) bool { return k.ModRevision > backup.Header.Revision }), restored.keys(t))
	restored.remove(t)
}

// useGivenCertificates also checks that the claims go with the resource if the user asks for that.
func useGivenCertificates(t *testing.T, shop qc) {
	c, dir := qc{shop.world, "given"}, t.TempDir()
	ca, caKey, err := cluster.Issue(filepath.Join(dir, "ca.crt"), &x509.Certificate{
		Subject: pkix.Name{CommonName: "ca"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, nil, nil)
	require.NoError(t, err)
	certificate, key, err := cluster.Issue(filepath.Join(dir, "tls.crt"), &x509.Certificate{
		DNSNames:    []string{"given.team.svc", c.host("*")},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, ca, caKey)
	require.NoError(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	files := map[string][]byte{"tls.key": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})}
	for _, name := range []string{"ca.crt", "tls.crt"} {
		files[name], err = os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
	}

	claims := uids(t, c.world, core+"persistentvolumeclaims")
	require.NoError(t, c.create(`"size": 3, "version": "0.2.0", "storage": {"size": "1Gi", "whenDeleted": "Delete"},
		"tls": {"secretName": "own"}, `+calm))
	c.until(t, "the missing Secret is reported", func(r resource) bool { return r.Status.Conditions.Get("Degraded").Reason == "SecretMissing" })
	c.createSecret(t, "own", files)
	c.settle(t)
	require.Equal(t, []string{certificate.SerialNumber.String()}, slices.Compact(c.certificates(t)))

	c.remove(t)
	await(t, "its claims are gone", func() error {
		left := uids(t, c.world, core+"persistentvolumeclaims")
		return unless(len(left) == len(claims), "%v", left)
	})
	require.Equal(t, claims, uids(t, c.world, core+"persistentvolumeclaims"))
	require.Equal(t, files, get[standin.Secret](t, c.world, core+"secrets/own").Data)
}

// reportFaults checks that a founding and a backup that cannot succeed do not look like progress.
func reportFaults(t *testing.T, shop qc) {
	c := qc{shop.world, "faulty"}
	reports := func(c qc, reason, text string) {
		c.until(t, text+" is reported", func(r resource) bool {
			fault := r.Status.Conditions.Get("Degraded")
			return fault.Reason == reason && strings.Contains(fault.Message, text)
		})
	}
	c.createSecret(t, "faulty-admin", shop.admin(t))
	require.NoError(t, c.create(`"size": 1, "version": "0.2.0", "storage": {"size": "1Gi"}, "image": "node:missing"`))
	reports(c, "NameInUse", "the Secret faulty-admin")
	require.Equal(t, shop.admin(t), c.admin(t))
	c.must(t, "DELETE", core+"secrets/faulty-admin", "")
	reports(c, "FoundingFailed", "node:missing")
	require.NoError(t, c.patch(`"image": null, "settings": {"log_levle": "debug"}`))
	reports(c, "FoundingFailed", "kubectl logs faulty-0")
	c.change(t, `"settings": null`)

	// A Job fails only after ten minutes of retries, so the test writes the status that the controller would.
	c.change(t, `"backup": {"schedule": "0 0 29 2 *", "claimName": "backups"}`)
	status := "/apis/batch/v1/namespaces/team/cronjobs/faulty-backup/status"
	c.must(t, "PATCH", status, fmt.Sprintf(`{"status": {"lastScheduleTime": %q}}`, time.Now().UTC().Format(time.RFC3339)))
	reports(c, "BackupFailed", "faulty-backup")
	c.must(t, "PATCH", status, fmt.Sprintf(`{"status": {"lastSuccessfulTime": %q}}`, time.Now().UTC().Format(time.RFC3339)))
	reports(c, "NoFault", "")
	c.remove(t)
}
