package statestore

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// TestPowerCutWhileAMarkerMoves cuts the power at each step of the move. That step reaches the disk, but no earlier
// step does unless it was synced. Each Open moves the marker of the manifest.
func TestPowerCutWhileAMarkerMoves(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openTest(t, testOptions(t, fs))
	put(t, s.Replica(key(2, 1)), 1, "a=1")
	closeTest(t, s)

	var disks []vfs.FS
	closeTest(t, openTest(t, testOptions(t, errorfs.Wrap(fs, observer(func(op errorfs.Op) error {
		if !strings.Contains(op.Path, "marker.") || (op.Kind != errorfs.OpCreate && op.Kind != errorfs.OpRemove) {
			return nil
		}
		crashed := afterPowerCut(fs)
		disks = append(disks, crashed)
		if op.Kind == errorfs.OpCreate {
			return disk.WriteFile(crashed, op.Path, nil)
		}
		return crashed.Remove(op.Path)
	})))))
	if len(disks) < 2 {
		t.Fatalf("the marker has moved in %d steps, want at least 2", len(disks))
	}
	for step, crashed := range disks {
		s, err := Open(testOptions(t, crashed))
		if err != nil {
			t.Errorf("after a power cut at step %d: %v", step, err)
			continue
		}
		wantContent(t, s.Replica(key(2, 1)), "a=1")
		closeTest(t, s)
	}
}
