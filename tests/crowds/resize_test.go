//go:build process && long

package crowds

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestResize changes the limit of a running node's cgroup, as Kubernetes does.
func TestResize(t *testing.T) {
	t.Setenv("GOMEMLIMIT", "")
	confinement := processes.Confine(t, 512<<20)
	if confinement == nil {
		t.Skip("SKIPPED: it needs a cgroup of version 1")
	}
	c := processes.New(t, 1)
	c.Adjust = func(_ int, args []string) []string { return slices.Concat(confinement, args) }
	c.Start(0)
	for _, limit := range []int64{512 << 20, 1024 << 20, 256 << 20} {
		cgroup := confinement[len(confinement)-1]
		if err := os.WriteFile(filepath.Join(cgroup, "memory.limit_in_bytes"), fmt.Append(nil, limit), 0); err != nil {
			t.Fatal(err)
		}
		wait.NoError(t, func() error {
			response, err := http.Get("http://" + c.HTTP(0) + "/metrics")
			if err != nil {
				return err
			}
			defer response.Body.Close()
			metrics, err := io.ReadAll(response.Body)
			for name, want := range map[string]int64{"flotilla_memory_limit_bytes": limit, "go_gc_gomemlimit_bytes": limit / 4 * 3} {
				if line := name + " " + strconv.FormatFloat(float64(want), 'g', -1, 64); !strings.Contains(string(metrics), line) {
					return fmt.Errorf("the metrics lack the line %q", line)
				}
			}
			return err
		})
	}
}
