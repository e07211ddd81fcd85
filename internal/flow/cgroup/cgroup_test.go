package cgroup

import (
	"context"
	"io/fs"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestLimitsAreFound(t *testing.T) {
	// Each case has the content of /proc/self/cgroup and the files in /sys/fs/cgroup. The expected memory and CPU limits
	// follow, with 0 for none.
	for _, c := range []struct {
		groups     string
		files      map[string]string
		bytes      int64
		millicores int
	}{
		{"", nil, 0, 0},
		{"0::/\n", map[string]string{"memory.max": "max"}, 0, 0},
		{"0::/\n", map[string]string{"memory.max": "2048"}, 2048, 0},
		{"0::/a/b\n", map[string]string{"a/memory.max": "1024", "a/b/memory.max": "2048"}, 1024, 0},
		{"5:cpu:/\n4:memory:/docker/a\n", map[string]string{"memory/memory.limit_in_bytes": "2048"}, 2048, 0},
		{"4:memory:/\n", map[string]string{"memory/memory.limit_in_bytes": "9223372036854771712"}, 0, 0},
		{"4:memory:/\n", map[string]string{"memory/memory.stat": "hierarchical_memory_limit 9223372036854771712"}, 0, 0},
		{"0::/\n", map[string]string{"cpu.max": "max 100000"}, 0, 0},
		{"0::/a/b\n", map[string]string{"a/cpu.max": "50000 100000", "a/b/cpu.max": "400000 100000"}, 0, 500},
		{"5:cpu,cpuacct:/a\n", map[string]string{"cpu/cpu.cfs_quota_us": "150000", "cpu/cpu.cfs_period_us": "100000"}, 0, 1500},
		{"5:cpu:/\n", map[string]string{"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 0, 0},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups)}}
		for name, text := range c.files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got, err := Read(root); err != nil || got != (Limits{MemoryBytes: c.bytes, Millicores: c.millicores}) {
			t.Errorf("%+v: got %+v and %v", c, got, err)
		}
	}
}

func filesOf(texts map[string]string) fstest.MapFS {
	root := make(fstest.MapFS)
	for name, text := range texts {
		root[name] = &fstest.MapFile{Data: []byte(text + "\n")}
	}
	return root
}

func TestLimitsAreFoundInUnusualPlaces(t *testing.T) {
	for name, c := range map[string]struct {
		files map[string]string
		want  Limits
	}{
		"LXC": {map[string]string{
			"proc/meminfo": "MemTotal:  524288 kB\nMemFree: 1 kB", "proc/self/status": "Cpus_allowed_list:\t0-63", "sys/devices/system/cpu/online": "0-1",
		}, Limits{MachineBytes: 512 << 20, Cores: 2}},
		"memory.high of a slice": {map[string]string{
			"proc/self/cgroup": "0::/a/b", "sys/fs/cgroup/a/memory.high": "1024", "sys/fs/cgroup/a/b/memory.max": "2048", "sys/fs/cgroup/a/b/memory.high": "max",
		}, Limits{MemoryBytes: 2048, SharedMemoryBytes: 1024}},
		"memory.high of a container": {map[string]string{
			"proc/self/cgroup": "0::/", "sys/fs/cgroup/memory.max": "max", "sys/fs/cgroup/memory.high": "1024",
		}, Limits{SharedMemoryBytes: 1024}},
		"a hidden parent": {map[string]string{
			"proc/self/cgroup": "4:memory:/docker/a", "sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712",
			"sys/fs/cgroup/memory/memory.stat": "rss 1\nhierarchical_memory_limit 1024\nhierarchical_memsw_limit 4096",
		}, Limits{SharedMemoryBytes: 1024}},
		"a cpuset": {map[string]string{"proc/self/status": "Cpus_allowed_list:\t0,4-6,9", "sys/devices/system/cpu/online": "0-63"}, Limits{Cores: 5}},
		"another mount point": {map[string]string{
			"proc/self/cgroup": "0::/a", "proc/self/mountinfo": `30 1 0:2 / /my\040groups rw shared:4 - cgroup2 none rw`, "my groups/a/memory.max": "1024",
		}, Limits{MemoryBytes: 1024}},
		"a service in a container": {map[string]string{
			"proc/self/cgroup":    "3:cpu,cpuacct:/docker/a/service",
			"proc/self/mountinfo": "30 1 0:2 /docker/a /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct",
			"sys/fs/cgroup/cpu,cpuacct/service/cpu.cfs_quota_us": "50000", "sys/fs/cgroup/cpu,cpuacct/service/cpu.cfs_period_us": "100000",
		}, Limits{Millicores: 500}},
	} {
		if got, err := Read(filesOf(c.files)); err != nil || got != c.want {
			t.Errorf("%s: got %+v and %v, want %+v", name, got, err, c.want)
		}
	}
}

// changingMachine has one cgroup. Its limit cannot be read while it is "".
type changingMachine struct {
	mu    sync.Mutex
	limit string
}

func (m *changingMachine) Open(name string) (fs.File, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.limit == "" {
		return nil, syscall.EMFILE
	}
	return filesOf(map[string]string{"proc/self/cgroup": "0::/", "sys/fs/cgroup/memory.max": m.limit}).Open(name)
}

func TestChangesAreFollowedButErrorsAreNot(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		machine := &changingMachine{limit: "2048"}
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			defer cancel()
			for _, limit := range []string{"2048", "1024", "", "1024", "max"} {
				machine.mu.Lock()
				machine.limit = limit
				machine.mu.Unlock()
				time.Sleep(3 * FollowPause)
			}
		}()
		var got []int64
		Follow(ctx, machine, Limits{MemoryBytes: 2048}, func(l Limits) { got = append(got, l.MemoryBytes) })
		if want := []int64{1024, 0}; !slices.Equal(got, want) {
			t.Errorf("got the limits %v, want %v", got, want)
		}
	})
}
