package peer

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// stateLimit is the largest size of a peer's state if the state machine takes a
// snapshot after every ten small commands.
const stateLimit = 2000

func TestSnapshotBasic(t *testing.T) { runSnapshotScenario(t, absence{}, netFaults{}, 30) }

func TestSnapshotInstallDisconnected(t *testing.T) {
	runSnapshotScenario(t, absence{unlinked: true}, netFaults{}, 30)
}

func TestSnapshotInstallDisconnectedUnreliable(t *testing.T) {
	runSnapshotScenario(t, absence{unlinked: true}, netFaults{lossy: true}, 30)
}

func TestSnapshotInstallCrash(t *testing.T) {
	runSnapshotScenario(t, absence{crashed: true}, netFaults{}, 30)
}

func TestSnapshotInstallCrashUnreliable(t *testing.T) {
	runSnapshotScenario(t, absence{crashed: true}, netFaults{lossy: true}, 30)
}

func TestSnapshotInstallInAStorm(t *testing.T) {
	runSnapshotScenario(t, absence{crashed: true}, allFaults, 12)
}

// absence says why a peer misses the commands that the others compact.
type absence struct{ unlinked, crashed bool }

// runSnapshotScenario repeatedly makes a peer miss more commands than the other peers keep in their logs. A snapshot must bring
// it up to date, and the saved state must stay small.
func runSnapshotScenario(t *testing.T, absent absence, faults netFaults, rounds int) {
	scenarioWith(t, 3, 10, func(c *cluster) {
		c.net.setFaults(faults)
		c.agree(3)
		leader := c.leader()
		for round := range size.Of(c.t, 6, rounds) {
			victim, sender := c.others(leader)[0], leader
			if round%3 == 1 {
				sender, victim = c.others(leader)[0], leader
			}
			if absent.unlinked {
				c.unlink(victim)
				c.agree(2)
			}
			if absent.crashed {
				c.crash(victim)
				c.agree(2)
			}
			for range 5 + c.net.intn(10) {
				c.peers[sender].Start(c.command())
			}
			if absent == (absence{}) {
				c.agree(3)
			} else {
				c.agree(2)
			}
			c.checkStates()

			if absent.unlinked {
				c.link(victim)
			}
			if absent.crashed {
				c.start(victim)
			}
			if absent != (absence{}) {
				c.agree(3)
			}
			leader = c.leader()
		}
		c.caughtUp()
	})
}

func (c *cluster) checkStates() {
	c.t.Helper()
	if size := c.stateMax(); size >= stateLimit {
		c.fatal("the state of a peer has %d bytes although snapshots are taken", size)
	}
}

// All peers crash and restart, with snapshots.
func TestSnapshotAllCrash(t *testing.T) {
	scenarioWith(t, 3, 10, func(c *cluster) {
		c.agree(3)
		for range size.Of(c.t, 2, 5) {
			for range 5 + c.net.intn(10) {
				c.agree(3)
			}
			before := c.agree(3)
			c.restart(0, 1, 2)
			if after := c.agree(3); after < before+1 {
				c.fatal("before all crashed there were %d commands, and the next index afterwards is %d", before, after)
			}
		}
	})
}

// A peer that was restored from a snapshot alone takes its log position from it.
// A second restart of all peers, without a new snapshot, changes nothing.
func TestSnapshotAndSecondRestart(t *testing.T) {
	scenarioWith(t, 3, 10, func(c *cluster) {
		for range 15 {
			c.agree(3)
		}
		c.restart(0, 1, 2)
		c.agree(3)
		c.restart(0, 1, 2)
		c.agree(3)
		c.caughtUp()
	})
}

// Every command is compacted at once, so every peer that returns needs a
// snapshot, while leaders change.
func TestSnapshotOfEveryCommand(t *testing.T) {
	scenarioWith(t, 3, 1, func(c *cluster) {
		c.net.setFaults(netFaults{lossy: true})
		for range size.Of(c.t, 5, 20) {
			victim := c.net.intn(3)
			c.crash(victim)
			for range 3 {
				c.agree(2)
			}
			c.start(victim)
			c.agree(3)
			c.unlink(c.leader())
			c.agree(2)
			c.link(0, 1, 2)
		}
		c.agree(3)
		c.caughtUp()
		if size := c.stateMax(); size > headerBytes+100 {
			c.fatal("with every command in a snapshot the state has %d bytes", size)
		}
	})
}
