package test

import (
	"os"
	"path/filepath"
	"testing"
)

// TestLostVolume restarts the first pod with an empty volume, and upgrades the release while that pod waits for its
// name. The upgrade's job runs init again. With TLS, the new node has the address and the certificate of the old one.
func TestLostVolume(t *testing.T) {
	k := newKubernetes(t, "flotilla", "default")
	k.writeSecrets()
	const values = quickValues + "secrets: [tls, gossip]\nextraArgs: [--stop-delay=500ms]"
	if err := k.helm(values); err != nil {
		t.Fatal(err)
	}
	k.flotilla("put", "key", "value")
	k.flotilla("settings", "set", "replace-after", "10s")
	volume := filepath.Join(k.volumes, k.pod(0).name)
	k.deletePod(0)
	if err := os.RemoveAll(volume); err != nil {
		t.Fatal(err)
	}
	k.startPod(0)
	if err := k.helm(values); err != nil {
		t.Fatal(err)
	}
	k.waitReady(0)
	k.expectHealthy("the loss of a volume")
	if got := k.flotilla("get", "key"); got != "value" {
		t.Errorf("the key has the value %q, want \"value\"", got)
	}
}
