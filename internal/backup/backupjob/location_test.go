package backupjob

import (
	"strings"
	"testing"
)

func TestTheFirstBackupNeedsItsVolume(t *testing.T) {
	tables := map[string]string{
		"/etc/fstab":           "server:/backups /share nfs nofail 0 0\n",
		"/proc/self/mountinfo": "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n",
	}
	readFile := func(path string) ([]byte, error) { return []byte(tables[path]), nil }
	for _, dest := range []string{"/share", "/share/nightly/", "file:///share/nightly"} {
		// The refusal needs no cluster.
		err := checkIsNew(t.Context(), nil, dest, readFile)
		if err == nil || !strings.Contains(err.Error(), "at /share that is not mounted") {
			t.Errorf("%s: got %v, want a refusal that names /share", dest, err)
		}
	}
}
