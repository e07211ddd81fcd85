package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Such a recovery could never complete, and would block the repair even after the other nodes have returned.
func TestNoGroupIsRecoveredFromAReplicaThatAwaitsItsCopy(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		c.fill(130)
		c.mustRun("settings set copy-rate 64KiB")
		c.Settle()
		c.Stop(0)
		manifests, err := filepath.Glob(filepath.Join(c.Nodes[0].DataDir, "state", "pebble", "MANIFEST-*"))
		c.noError(err)
		for _, path := range manifests {
			c.noError(os.Remove(path))
		}
		c.Start(0)
		c.await("status", "not repaired yet (groups: 2)", true /* wantPresent */)
		c.Kill(1)
		c.Kill(2)
		c.Stop(0)
		_, follow, _ := strings.Cut(c.expect("config recover --accept-loss --data-dir "+c.Nodes[0].DataDir, exitOK, ""), "--follow ")
		c.Start(0)
		time.Sleep(20 * time.Second)
		c.expect(fmt.Sprint("group recover 2 --accept-loss --from ", c.ID(0)), exitFailed, "cannot read the group's own records")

		c.mustRun("settings set copy-rate 64MiB", "config recover --follow "+strings.Fields(follow)[0]+" --data-dir "+c.Nodes[1].DataDir)
		c.Start(1)
		c.await("status", "not repaired yet", false /* wantPresent */)
		c.expectReply("130", "DBSIZE")
	})
}
