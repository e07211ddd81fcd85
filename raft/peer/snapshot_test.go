package peer

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// stateLimit is the limit, in bytes, for a peer's saved state if the state
// machine takes a snapshot after every ten small commands.
const stateLimit = 2000

func TestSnapshotBasic(t *testing.T) { runSnapshotScenario(t, absence{}, netFaults{}, 30 /* rounds */) }

func TestSnapshotInstallDisconnected(t *testing.T) {
	runSnapshotScenario(t, absence{disconnected: true}, netFaults{}, 30 /* rounds */)
}

func TestSnapshotInstallDisconnectedUnreliable(t *testing.T) {
	runSnapshotScenario(t, absence{disconnected: true}, netFaults{lossy: true}, 30 /* rounds */)
}

func TestSnapshotInstallCrash(t *testing.T) {
	runSnapshotScenario(t, absence{crashed: true}, netFaults{}, 30 /* rounds */)
}

func TestSnapshotInstallCrashUnreliable(t *testing.T) {
	runSnapshotScenario(t, absence{crashed: true}, netFaults{lossy: true}, 30 /* rounds */)
}

func TestSnapshotInstallInAStorm(t *testing.T) {
	runSnapshotScenario(t, absence{crashed: true}, allFaults, 12 /* rounds */)
}

// absence says how a peer is kept away from the group while the others compact
// their logs. The zero value means that it stays.
type absence struct{ disconnected, crashed bool }

// runSnapshotScenario repeatedly makes a peer miss more commands than the other peers keep in their logs. A snapshot must bring
// it up to date, and the saved state must stay small.
func runSnapshotScenario(t *testing.T, absenceKind absence, faults netFaults, rounds int) {
	runScenarioWithSnapshots(t, 3 /* peers */, 10 /* snapshotEvery */, func(c *cluster) {
		c.net.setFaults(faults)
		c.commitOnPeers(3)
		leader := c.waitForLeader()
		for round := range size.Choose(c.t, 6, rounds) {
			victim, sender := c.otherPeers(leader)[0], leader
			if round%3 == 1 {
				sender, victim = c.otherPeers(leader)[0], leader
			}
			if absenceKind.disconnected {
				c.disconnect(victim)
				c.commitOnPeers(2)
			}
			if absenceKind.crashed {
				c.crash(victim)
				c.commitOnPeers(2)
			}
			for range 5 + c.net.intn(10) {
				c.peers[sender].Start(c.newCommand())
			}
			if absenceKind == (absence{}) {
				c.commitOnPeers(3)
			} else {
				c.commitOnPeers(2)
			}
			c.checkStateSizes()

			if absenceKind.disconnected {
				c.reconnect(victim)
			}
			if absenceKind.crashed {
				c.start(victim)
			}
			if absenceKind != (absence{}) {
				c.commitOnPeers(3)
			}
			leader = c.waitForLeader()
		}
		c.waitUntilCaughtUp()
	})
}

func (c *cluster) checkStateSizes() {
	c.t.Helper()
	if size := c.largestStateBytes(); size >= stateLimit {
		c.fatal("the state of a peer has %d bytes although snapshots are taken", size)
	}
}

// All peers crash and restart, with snapshots.
func TestSnapshotAllCrash(t *testing.T) {
	runScenarioWithSnapshots(t, 3 /* peers */, 10 /* snapshotEvery */, func(c *cluster) {
		c.commitOnPeers(3)
		for range size.Choose(c.t, 2, 5) {
			for range 5 + c.net.intn(10) {
				c.commitOnPeers(3)
			}
			before := c.commitOnPeers(3)
			c.restart(0, 1, 2)
			if after := c.commitOnPeers(3); after < before+1 {
				c.fatal("before all crashed there were %d commands, and the next index afterwards is %d", before, after)
			}
		}
	})
}

// A peer that restarts with a snapshot must take its log position from that
// snapshot. A second restart of all peers, without a new snapshot, must work
// too.
func TestSnapshotAndSecondRestart(t *testing.T) {
	runScenarioWithSnapshots(t, 3 /* peers */, 10 /* snapshotEvery */, func(c *cluster) {
		for range 15 {
			c.commitOnPeers(3)
		}
		c.restart(0, 1, 2)
		c.commitOnPeers(3)
		c.restart(0, 1, 2)
		c.commitOnPeers(3)
		c.waitUntilCaughtUp()
	})
}

// Every command is compacted at once, so every peer that returns needs a
// snapshot, while leaders change.
func TestSnapshotOfEveryCommand(t *testing.T) {
	runScenarioWithSnapshots(t, 3 /* peers */, 1 /* snapshotEvery */, func(c *cluster) {
		c.net.setFaults(netFaults{lossy: true})
		for range size.Choose(c.t, 5, 20) {
			victim := c.net.intn(3)
			c.crash(victim)
			for range 3 {
				c.commitOnPeers(2)
			}
			c.start(victim)
			c.commitOnPeers(3)
			c.disconnect(c.waitForLeader())
			c.commitOnPeers(2)
			c.reconnect(0, 1, 2)
		}
		c.commitOnPeers(3)
		c.waitUntilCaughtUp()
		if size := c.largestStateBytes(); size > headerBytes+100 {
			c.fatal("with every command in a snapshot the state has %d bytes", size)
		}
	})
}
