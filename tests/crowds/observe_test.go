//go:build process && long

package crowds

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// confine returns the start of a command line that runs a node in a new cgroup below that of the test. It returns
// nothing if the machine does not allow that.
func confine(t *testing.T) []string {
	cgroups, _ := os.ReadFile("/proc/self/cgroup")
	_, ownCgroup, found := strings.Cut(string(cgroups), ":memory:")
	if !found || strings.HasPrefix(os.TempDir(), "/dev/shm") { // Files in memory would count against the limit.
		return nil
	}
	ownCgroup, _, _ = strings.Cut(ownCgroup, "\n")
	dir, err := os.MkdirTemp(filepath.Join("/sys/fs/cgroup/memory", ownCgroup), "crowds")
	if err != nil {
		t.Logf("no cgroup, so only the resident memory is checked: %v", err)
		return nil
	}
	t.Cleanup(func() { os.Remove(dir) })
	if err := os.WriteFile(filepath.Join(dir, "memory.limit_in_bytes"), fmt.Append(nil, *memoryMiB<<20), 0); err != nil {
		t.Fatal(err)
	}
	return []string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, dir}
}

// peakMiB returns the most resident memory that any node has had. It fails if that is too much, or a node has died.
func (w *world) peakMiB(t *testing.T) (peak int) {
	for i := range w.Nodes {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", w.Process(i).Cmd.Process.Pid))
		_, rest, _ := strings.Cut(string(status), "VmHWM:")
		var kib int
		if _, err := fmt.Sscan(rest, &kib); err != nil || !w.IsRunning(i) {
			t.Fatalf("%s has died", w.Nodes[i].Name)
		}
		peak = max(peak, kib>>10)
	}
	if peak > *memoryMiB {
		t.Errorf("a node had %d MiB", peak)
	}
	return peak
}

func errorOf[T any](_ T, err error) error { return err }

// servesLargeValues checks that each port of the first node can transfer a value of 1 MiB on a new connection.
func (w *world) servesLargeValues() error {
	value := make([]byte, 1<<20)
	_, etcdErr := pb.NewKVClient(w.ConnWithTLS(w.Etcd(0), nil)).Put(w.ctx, &pb.PutRequest{Key: []byte("after"), Value: value})
	if etcdErr != nil && strings.Contains(etcdErr.Error(), "database space exceeded") { // The crowd has used up the quota.
		etcdErr = nil
	}
	return errors.Join(w.Redis(0).Set(w.ctx, "after", value, 0).Err(), errorOf(w.Client(0).Get(w.ctx, "after")), etcdErr)
}
