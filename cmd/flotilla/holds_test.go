package main

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

func TestMovesArePausedAndCancelled(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 2})
		for command, want := range map[string]string{
			"move pause --for 0":     "want at least 1s",
			"move pause --for -1h":   "want at least 1s",
			"move cancel":            "missing ID",
			"move cancel 1 --all":    "not both",
			"move cancel 1 --for 1h": "needs --all",
		} {
			c.expect(command, exitUsage, want)
		}
		c.expect("move pause --for 9000h", exitFailed, "want 1s to 365d")
		c.mustRun("settings set balancing off", "settings set copy-rate 64KiB")
		kv := c.Client()
		for i := range 20 {
			key := fmt.Sprint("{row}", i)
			_, err := kv.Put(t.Context(), key, bitrot.Value(key, 200<<10))
			c.noError(err)
		}
		shard, source := c.Locate("{row}")
		// The groups are 2 and 3, so this names the other one.
		c.mustRun(fmt.Sprint("shard move ", shard, " ", 2+3-source))
		c.await("move list", "B/s", true /* wantPresent */)

		for range 2 {
			c.expect("move pause --wait -o json", exitOK, `"done"`)
		}
		if holds := c.Status().Holds; len(holds.GetMoves()) != 1 {
			t.Errorf("after the wait the holds are %v, want the move", holds)
		}
		c.expect("status", exitOK, "only repairs run until flotilla move resume")
		c.await("status", "left, paused", true /* wantPresent */)
		c.expect("move pause --for 2h -o json", exitOK, `"until"`)
		c.expect("status -o json", exitOK, "about 120 min more")
		c.expect("events", exitOK, "pause-moves")
		c.expect("status --check", exitOK, "")

		for range 2 {
			c.expect("move cancel --all --wait -o json", exitOK, `"done"`)
		}
		if _, group := c.Locate("{row}"); group != source || len(c.Status().Moves) > 0 {
			t.Errorf("the shard is in group %d, and the moves are %v", group, c.Status().Moves)
		}
		c.expect("status", exitOK, "copies are cancelled")
		for range 2 {
			c.expect("move resume --wait -o json", exitOK, `"done"`)
		}
		if holds := c.Status().Holds; holds != nil {
			t.Errorf("after resuming the holds are %v", holds)
		}
	})
}
