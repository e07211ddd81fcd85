//go:build process && long

package upgrade

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestScansThroughAnUpgrade runs testdata/scans with the client of the last release and with the current one. They scan
// old nodes, mixed nodes, and new nodes before and after the upgrade is finished. Shards move throughout, and nodes are killed
// with -9. No scan may fail or return a wrong result.
func TestScansThroughAnUpgrade(t *testing.T) {
	release := releases.Latest()
	const shards = 64
	old, current := releasedBuild(t, release), currentBuild(t)
	oldProgram, newProgram := release.BuildProgram(t, filepath.Join(releases.Root(t), "tests/upgrade/testdata/scans")), currentProgram(t, "scans")
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: shards, Groups: 4})
	s := &scanningClients{c: c}
	s.start(oldProgram)
	s.start(newProgram)
	mover := c.startMoves(shards, []uint64{2, 3, 4, 5})
	s.waitForRounds()
	for i := range c.Nodes {
		c.Kill(i)
		c.start(i, current)
		c.WaitReady(i)
		c.waitHealthy()
		s.waitForRounds()
	}
	c.waitSuccess("upgrade", "finish")
	s.start(newProgram, "-reverse")
	s.waitForRounds()
	for range c.Nodes {
		victim := c.BusiestNode()
		c.Kill(victim)
		s.waitForRounds()
		c.start(victim, current)
		c.WaitReady(victim)
		c.waitHealthy()
	}
	mover.end(c)
	s.waitForRounds()
	merged := 0.0
	for i := range c.Nodes {
		merged += c.Metric(i, "flotilla_scans_merged_total")
	}
	if merged == 0 {
		t.Error("no scan has got a merged page")
	}
	for _, p := range s.programs {
		p.Terminate(wait.Deadline)
		t.Logf("%s: %s", p.Name, p.Tail(1))
	}
	c.MustVerify()
}

// scanningClients are running copies of testdata/scans.
type scanningClients struct {
	c        *mixedCluster
	programs []*processes.Process
}

func (s *scanningClients) start(program string, flags ...string) {
	name := strings.Join(append([]string{filepath.Base(program)}, flags...), " ")
	args := slices.Concat(flags, []string{"-servers", strings.Join(s.c.Servers(), ","), "-timeout", wait.Deadline.String()})
	s.programs = append(s.programs, processes.Launch(s.c.t, program, name, args...))
}

// waitForRounds waits until each program has checked some further rounds, and then checks the Redis port of each node.
func (s *scanningClients) waitForRounds() {
	s.c.t.Helper()
	const rounds = 8
	latestRound := func(p *processes.Process) (round int) {
		// The round stays 0 until the program has printed one.
		fmt.Sscanf(p.Tail(1), "round %d", &round)
		return round
	}
	var wanted []int
	for _, p := range s.programs {
		wanted = append(wanted, latestRound(p)+rounds)
	}
	wait.NoError(s.c.t, func() error {
		for i, p := range s.programs {
			select {
			case <-p.Exited:
				return wait.Permanent(fmt.Errorf("%s has failed: %s", p.Name, p.Tail(10)))
			default:
			}
			if round := latestRound(p); round < wanted[i] {
				return fmt.Errorf("%s is in round %d of %d", p.Name, round, wanted[i])
			}
		}
		return nil
	})
	for _, i := range s.c.RunningNodes() {
		s.c.checkRedisListsKeys(i)
	}
}

// checkRedisListsKeys replaces one of some keys with a prefix, and checks that KEYS and SCAN at a node list exactly those.
func (c *mixedCluster) checkRedisListsKeys(node int) {
	c.t.Helper()
	ctx, rdb, kv := c.t.Context(), c.Redis(node), c.Client()
	defer kv.Close()
	round, err := kv.Incr(ctx, "listed-rounds", 1)
	if err != nil {
		c.t.Fatal(err)
	}
	const kept = 10
	key := func(round int64) string { return fmt.Sprintf("listed/%04d", round) }
	if _, err := kv.Batch(ctx, client.PutOp(key(round), nil), client.DeleteOp(key(round-kept))); err != nil {
		c.t.Fatal(err)
	}
	var want []string
	for r := max(1, round-kept+1); r <= round; r++ {
		want = append(want, key(r))
	}
	// A node gives up on a Redis command if an election takes long, so errors are retried. Wrong results are not.
	wait.NoError(c.t, func() error {
		listed, keysErr := rdb.Keys(ctx, "listed/*").Result()
		cursor := rdb.Scan(ctx, 0, "listed/*", 100).Iterator()
		scanned := slices.Collect(cursor.Vals(ctx))
		if err := errors.Join(keysErr, cursor.Err()); err != nil {
			return err
		}
		slices.Sort(listed)
		slices.Sort(scanned)
		if !slices.Equal(listed, want) || !slices.Equal(slices.Compact(scanned), want) {
			return wait.Permanent(fmt.Errorf("at %s, KEYS lists %q and SCAN %q, want %q", c.Nodes[node].Name, listed, scanned, want))
		}
		return nil
	})
}
