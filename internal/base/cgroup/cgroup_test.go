package cgroup

import (
	"testing"
	"testing/fstest"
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
		{"0::/\n", map[string]string{"cpu.max": "max 100000"}, 0, 0},
		{"0::/a/b\n", map[string]string{"a/cpu.max": "50000 100000", "a/b/cpu.max": "400000 100000"}, 0, 500},
		{"5:cpu,cpuacct:/a\n", map[string]string{"cpu/cpu.cfs_quota_us": "150000", "cpu/cpu.cfs_period_us": "100000"}, 0, 1500},
		{"5:cpu:/\n", map[string]string{"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 0, 0},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups)}}
		for name, text := range c.files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if bytes, millicores := MemoryBytes(root), Millicores(root); bytes != c.bytes || millicores != c.millicores {
			t.Errorf("%+v: got %d bytes and %d millicores", c, bytes, millicores)
		}
	}
}
