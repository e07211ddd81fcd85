package admit

import (
	"testing"
	"testing/fstest"
)

func TestTheLimitOfMemoryIsFound(t *testing.T) {
	for _, c := range []struct {
		groups string
		files  map[string]string
		want   int64
	}{
		{"", nil, 0},
		{"0::/\n", map[string]string{"memory.max": "max"}, 0},
		{"0::/\n", map[string]string{"memory.max": "2048"}, 2048},
		{"0::/a/b\n", map[string]string{"a/memory.max": "1024", "a/b/memory.max": "2048"}, 1024},
		{"5:cpu:/\n4:memory:/docker/a\n", map[string]string{"memory/memory.limit_in_bytes": "2048"}, 2048},
		{"4:memory:/\n", map[string]string{"memory/memory.limit_in_bytes": "9223372036854771712"}, 0},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups)}}
		for name, text := range c.files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got := cgroupLimit(root); got != c.want {
			t.Errorf("%q with %v: %d, want %d", c.groups, c.files, got, c.want)
		}
	}
}

func TestTheBudgetFollowsTheContainerOrTheMachine(t *testing.T) {
	for _, c := range []struct {
		wanted, container, machine int64
		bytes, peak                int
	}{
		{0, 0, 64, 32, 64},
		{0, 8, 64, 8, 8},
		{0, 128, 64, 32, 64},
		{4, 8, 64, 4, 4},
		{16, 8, 64, 8, 8},
		{128, 0, 64, 64, 64},
		{16, 0, 0, 16, 16},
	} {
		if got := chooseBudget(c.wanted, c.container, c.machine); got.Bytes != c.bytes || got.Peak != c.peak {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}
