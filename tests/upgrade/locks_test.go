//go:build process && long

package upgrade

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestReleasesShareALock has an old and a new client increment a counter under one lock. It runs on old nodes and on
// new nodes.
func TestReleasesShareALock(t *testing.T) {
	r := releases.Latest()
	programs := []string{r.BuildProgram(t, filepath.Join(releases.Root(t), "tests/upgrade/testdata/locks")), currentProgram(t, "locks")}
	for _, b := range []build{releasedBuild(t, r), currentBuild(t)} {
		t.Run(b.name, func(t *testing.T) { shareALock(t, b, programs) })
	}
}

func shareALock(t *testing.T, b build, programs []string) {
	const incrementsEach = 200
	c := newCluster(t, []build{b, b, b}, cluster.Shape{Shards: 4, Groups: 2})
	kv := c.Client()
	m, err := kv.Mirror(t.Context(), "count")
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	var clients []*processes.Process
	for _, program := range programs {
		p := processes.Launch(t, program, filepath.Base(program), c.GRPC(0))
		p.WaitLine("ready", wait.Deadline)
		clients = append(clients, p)
	}
	if _, err := kv.Put(t.Context(), "count", []byte("0")); err != nil {
		t.Fatal(err)
	}
	for _, p := range clients {
		p.WaitLine("done", wait.Deadline)
	}
	wait.NoError(t, func() error {
		want := fmt.Sprint(len(programs) * incrementsEach)
		if item, _ := m.Get("count"); string(item.Value) != want {
			return fmt.Errorf("the count is %s, want %s", item.Value, want)
		}
		return nil
	})
}
