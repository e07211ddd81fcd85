package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// machineWith returns the file system of a machine with the given tables. Its root is mounted too.
func machineWith(t *testing.T, fstab, mountinfo string) vfs.FS {
	fs := vfs.NewMem()
	for path, text := range map[string]string{"/etc/fstab": fstab, "/proc/self/mountinfo": "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n" + mountinfo} {
		if err := fs.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		file, err := fs.Create(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		_, err = file.Write([]byte(text))
		if err := errors.Join(err, file.Close()); err != nil {
			t.Fatal(err)
		}
	}
	return fs
}

func TestANewDirectoryNeedsItsVolume(t *testing.T) {
	const line, mounted = "UUID=1 /volume ext4 nofail 0 2\n", "21 20 8:2 / /volume rw - ext4 /dev/sdb rw\n"
	link := filepath.Join(t.TempDir(), "link")
	target, err := filepath.EvalSymlinks(t.TempDir())
	if err := errors.Join(err, os.Symlink(target, link)); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ dir, fstab, mountinfo, missing string }{
		"not mounted":              {"/volume/n1", line, "", "/volume"},
		"the mount point itself":   {"/volume/", line, "", "/volume"},
		"mounted":                  {"/volume/n1", line, mounted, ""},
		"another directory":        {"/volume2", line, "", ""},
		"comments, root and swap":  {"/volume", "#" + line + "UUID=2 / ext4\nUUID=3 none swap\n", "", ""},
		"a volume for the log":     {"/volume", line + "UUID=2 /volume/log/ xfs\n", mounted, "/volume/log"},
		"a deeper volume":          {"/volume/n1", line, "21 20 8:2 / /volume/n1 rw - ext4 /dev/sdb rw\n", ""},
		"the sandbox of a service": {"/volume/n1", line, "21 20 8:1 /volume/n1 /volume/n1 rw - ext4 /dev/sda1 rw\n", "/volume"},
		"a bind mount":             {"/volume", "/srv /volume none bind\n", "21 20 8:1 /srv /volume rw - ext4 /dev/sda1 rw\n", ""},
		"a space":                  {"/my volume", `UUID=1 /my\040volume ext4`, "", "/my volume"},
		"a link to the volume":     {link + "/n1", "UUID=1 " + target + " ext4", "", target},
		"a link in the table":      {target, "UUID=1 " + link + " ext4", "", target},
	} {
		err := OfNode().Check(machineWith(t, c.fstab, c.mountinfo), c.dir)
		if (err != nil) != (c.missing != "") || (err != nil && !strings.Contains(err.Error(), "at "+c.missing+" that is not mounted")) {
			t.Errorf("%s: got %v, want %q as the missing volume", name, err, c.missing)
		}
	}

	// A node that has data restarts, whatever the table says.
	fs := machineWith(t, line, "")
	claim, err := disk.ClaimDir(fs, "/volume/log", disk.LogStore)
	if err != nil {
		t.Fatal(err)
	}
	defer claim.Close()
	if err := OfNode().Check(fs, "/volume"); err != nil {
		t.Errorf("a directory with a log: %v", err)
	}
}
