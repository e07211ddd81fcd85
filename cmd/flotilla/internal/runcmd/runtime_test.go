package runcmd

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/flow/cgroup"
	"github.com/flotilla-kv/flotilla/node"
)

func TestCoresAreParsed(t *testing.T) {
	// want is in thousandths of a core. Zero means that the text is refused.
	for text, want := range map[string]int{"4": 4000, "0.5": 500, "1500m": 1500, "0": 0, "-1": 0, "NaN": 0, "1e30": 0, "m": 0, "all": 0} {
		if got, err := parseCores(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("%s: %d, %v; want %d", text, got, err, want)
		}
	}
}

func TestThePlannerFollowsTheLimitOfCPUTime(t *testing.T) {
	t.Setenv("GOMAXPROCS", "set") // The test must not change the runtime.
	t.Setenv("GOMEMLIMIT", "set")
	for _, c := range []struct{ configured, container, want int }{{0, 0, 0}, {0, 500, 500}, {2000, 0, 2000}, {2000, 500, 500}, {2000, 4000, 2000}} {
		tuner, options := new(runtimeTuner), node.Options{Millicores: c.configured}
		tuner.describeCPU(&options)
		tuner.apply(cgroup.Limits{Millicores: c.container, Cores: 1})
		if cores, millicores := options.CPU(); cores != 1 || millicores != c.want {
			t.Errorf("%+v: got %d cores and %d millicores", c, cores, millicores)
		}
	}
}
