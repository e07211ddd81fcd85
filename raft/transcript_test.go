package raft_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/rafttest"
)

// TestTranscripts runs the scripts in testdata/transcripts and compares the
// output of every replica line by line. With -rewrite it stores the current
// output; review that diff as carefully as code. The commands:
//
//	new n=3               voters 1..n, timeouts of exactly 6 ticks
//	add id=4              add an empty replica, which knows no members
//	campaign id=1         as if its election timeout had elapsed
//	leader-lost id=1      report that its leader's node is dead
//	tick id=1 [n=1]       tick, then deliver all messages that follow
//	propose id=1 data=x   propose a command, and deliver nothing yet
//	members id=1 voters=(1,2) [learners=(3)]
//	transfer id=1 to=2
//	read id=1             ask for a ReadIndex
//	settle                sync, apply and deliver until nothing changes
//	isolate id=1          disconnect a replica from all others
//	join                  reconnect all replicas
//	crash id=1 [keep=0]   keep this many of the unsynced writes
//	cut id=1 n=1          crash, and remove the last n entries from the durable log
//	start id=1
//	compact id=1 to=5     flush the state and compact the log
//	snapshot from=1 to=2  stream and install the applied state
//	sleep id=1            ask the leader to put its group to sleep
//	status                print the status of every replica
func TestTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata/transcripts", func(t *testing.T, path string) {
		var script transcript
		datadriven.RunTest(t, path, script.run)
	})
}

// transcript runs one script.
type transcript struct{ g *group }

func (p *transcript) run(t *testing.T, d *datadriven.TestData) string {
	var out strings.Builder
	if d.Cmd == "new" {
		var n int
		d.ScanArgs(t, "n", &n)
		p.g = newIdleGroup(t, n)
	}
	p.g.t = t
	p.g.log = func(line string) { fmt.Fprintln(&out, line) }
	p.command(t, d)
	for _, r := range p.g.replicas {
		for _, rs := range r.Reads {
			fmt.Fprintf(&out, "  %d read %d: index %d ok %v\n", r.Member.Replica, rs.ID, rs.Index, rs.OK)
		}
		for _, m := range r.Snapshots {
			fmt.Fprintf(&out, "  %d wants a snapshot for %d\n", r.Member.Replica, m.Replica)
		}
		r.Reads = nil
		r.Snapshots = nil
	}
	if out.Len() == 0 {
		return "ok\n"
	}
	return out.String()
}

func (p *transcript) command(t *testing.T, d *datadriven.TestData) {
	g := p.g
	id, n := raft.ReplicaID(p.intArg(d, "id", 0)), p.intArg(d, "n", 1)
	switch d.Cmd {
	case "new":
	case "add":
		g.add(members(id)[0], raft.Membership{})
	case "campaign":
		g.core(id).Campaign()
		g.turn()
	case "leader-lost":
		g.core(id).LeaderLost()
	case "tick":
		g.tick(id, n)
	case "propose":
		var data string
		d.ScanArgs(t, "data", &data)
		p.logProposal(g.core(id).Propose([]byte(data)))
	case "members":
		p.logProposal(g.core(id).ProposeMembership(p.membersArg(t, d, "voters"), p.membersArg(t, d, "learners")))
	case "transfer":
		if err := g.core(id).TransferLeadership(raft.ReplicaID(p.intArg(d, "to", 0))); err != nil {
			g.logf("  %v", err)
		}
	case "read":
		if err := g.core(id).ReadIndex(uint64(n)); err != nil {
			g.logf("  %v", err)
		}
	case "settle":
		g.settle()
	case "isolate":
		g.isolate(id)
	case "join":
		g.heal()
	case "crash":
		g.replica(id).Crash(p.intArg(d, "keep", 0))
	case "cut":
		g.replica(id).Crash(0 /* keep */)
		g.replica(id).Disk.Cut(n)
		g.replica(id).Suspect = true
		g.checker.Cuts++
	case "start":
		g.start(id)
	case "compact":
		g.replica(id).Flush()
		g.replica(id).Disk.Compact(raft.Index(p.intArg(d, "to", 0)))
	case "snapshot":
		p.snapshot(raft.ReplicaID(p.intArg(d, "from", 0)), raft.ReplicaID(p.intArg(d, "to", 0)))
	case "sleep":
		g.core(id).Sleep(allNodesAlive)
	case "status":
		for _, r := range g.replicas {
			if r.Up() {
				g.logf("  %s", rafttest.DescribeStatus(r.Core.Status()))
			} else {
				g.logf("  %d down", r.Member.Replica)
			}
		}
	default:
		d.Fatalf(t, "unknown command %s", d.Cmd)
	}
}

func (p *transcript) logProposal(i raft.Index, term raft.Term, err error) {
	if err != nil {
		p.g.logf("  %v", err)
		return
	}
	p.g.logf("  %d/%d", i, term)
}

func (p *transcript) snapshot(from, to raft.ReplicaID) {
	snapshot, m := p.g.replica(from).Stream(to)
	p.g.logf("  %s", rafttest.Describe(&m))
	p.g.must(p.g.replica(to).Install(m, snapshot, false /* crash */))
	p.g.core(from).SnapshotDone(to, snapshot.Applied, true /* ok */)
}

// intArg returns the value of an integer argument, or fallback if the argument is missing.
func (p *transcript) intArg(d *datadriven.TestData, key string, fallback int) int {
	for _, a := range d.CmdArgs {
		if a.Key == key {
			var v int
			a.Scan(p.g.t, 0, &v)
			return v
		}
	}
	return fallback
}

func (p *transcript) membersArg(t *testing.T, d *datadriven.TestData, key string) []raft.Member {
	var list []raft.Member
	for _, a := range d.CmdArgs {
		for i := range a.Vals {
			if a.Key == key {
				var v int
				a.Scan(t, i, &v)
				list = append(list, members(raft.ReplicaID(v))...)
			}
		}
	}
	return list
}
