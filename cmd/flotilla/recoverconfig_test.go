package main

import (
	"regexp"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func TestANodeWithALaterLogDoesNotFollow(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		c.Stop(2)
		c.mustRun("user set late on")
		c.Stop(1)
		c.Stop(0)
		commandFor := func(i int) string { return "config recover --data-dir " + c.Nodes[i].DataDir }
		recoverFrom := func(i int) string {
			return regexp.MustCompile(` --last-entry .*`).FindString(c.expect(commandFor(i)+" --accept-loss", exitOK, ""))
		}
		c.expect(commandFor(2), exitFailed, "a deleted user or an old password may work again")
		staleFlags := recoverFrom(2)
		c.expect(commandFor(0)+staleFlags, exitFailed, "has a later log")
		c.expect(commandFor(0)+staleFlags+" --last-entry 1:2x", exitUsage, "TERM:INDEX")
		latestFlags := recoverFrom(0)
		c.expect(commandFor(0)+staleFlags+" --instead", exitFailed, "has a later log")
		c.mustRun(commandFor(2)+latestFlags+" --instead", commandFor(2)+latestFlags, commandFor(0)+latestFlags)
	})
}

func TestTheAdviceRecoversADamagedConfigGroup(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("put key value", "user set kept on")
		c.Stop(0)
		bitrot.Edit(t, c.Nodes[0].DataDir, 1 /* config group */, (*statestore.Replica).MarkDifferent)
		c.Start(0)
		c.await("status", "flotilla config recover --help", true /* wantPresent */)
		c.Stop(0)
		line := "config recover --data-dir " + c.Nodes[0].DataDir
		c.expect(line, exitFailed, "use --accept-loss --use-damaged")
		c.expect(line+" --use-damaged", exitFailed, "nothing was changed")
		c.expect(line+" --accept-loss", exitFailed, "add --use-damaged")
		c.mustRun(line + " --accept-loss --use-damaged")
		c.Start(0)
		c.WaitReady(0)
		c.expect("get key", exitOK, "value")
		c.expect("user list", exitOK, "kept")
		c.mustRun("verify")
	})
}

func TestAnIntactReplicaDoesNotFollowADamagedOne(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		for node := range 3 {
			c.Stop(node)
		}
		for node := range 2 {
			bitrot.Edit(t, c.Nodes[node].DataDir, 1 /* config group */, (*statestore.Replica).MarkDifferent)
		}
		commandFor := func(i int) string { return "config recover --data-dir " + c.Nodes[i].DataDir }
		followFlags := regexp.MustCompile(` --last-entry .*`).FindString(c.expect(commandFor(0)+" --accept-loss --use-damaged", exitOK, ""))
		c.mustRun(commandFor(1) + followFlags)
		c.expect(commandFor(2)+followFlags, exitFailed, "has a whole replica")
	})
}
