package topologytest

import (
	"cmp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// Cluster applies commands to a state, one per log entry.
type Cluster struct {
	State *topology.State
	Index raft.Index
	// level is the feature level of an Init or a Register that names none.
	level uint32
}

// NewCluster returns a cluster that is not initialised.
func NewCluster() *Cluster { return &Cluster{State: new(topology.State)} }

// NewServingCluster is like NewCluster, but the cluster will begin at protocol.Serving, as the planner needs.
func NewServingCluster() *Cluster {
	return &Cluster{State: new(topology.State), level: protocol.Serving}
}

// Apply applies a command, and returns its result.
func (r *Cluster) Apply(c topology.Command) any {
	switch command := c.(type) {
	case topology.Init:
		command.Level = cmp.Or(command.Level, r.level)
		c = command
	case topology.Register:
		command.Highest = cmp.Or(command.Highest, r.level)
		c = command
	}
	r.Index++
	next, answers := topology.Apply(r.State, r.Index, int64(r.Index)*1000, []topology.Command{c})
	r.State = next
	return answers[0]
}

// RegistrationOf returns the registration of a node with the given name.
func RegistrationOf(name string) topology.Registration {
	return topology.Registration{RandomID: "random-" + name, Name: name, Zone: "z", Addr: name + ":7000", RespAddr: name + ":7002"}
}

// InitCommand returns an Init whose first node is called a.
func InitCommand(shards, replicas, groups uint64) topology.Init {
	return topology.Init{ClusterID: "cluster", Shards: shards, Replicas: replicas, Groups: groups, First: RegistrationOf("a")}
}

// AllUp returns an observation in which all nodes are up and every group matches the state.
func AllUp(s *topology.State) topology.Observed {
	var o topology.Observed
	for _, n := range s.Nodes {
		o.Nodes = append(o.Nodes, topology.ObservedNode{ID: n.ID, Alive: true, Ready: true, Cores: 1})
	}
	for _, g := range s.Groups {
		observed := topology.ObservedGroup{ID: g.ID, Epoch: g.Epoch, Term: 1, Leader: g.Preferred}
		if g.ID == raft.ConfigGroup {
			observed.Leader = 1
		}
		for _, m := range g.Members {
			observed.Members = append(observed.Members, topology.ObservedMember{Member: m})
		}
		o.Groups = append(o.Groups, observed)
	}
	return o
}

// PlanFunc is the type of planner.Plan. It is an argument, because the planner's own tests import this package.
type PlanFunc func(*topology.State, topology.Observed) []topology.Operation

// BringUpCommands returns the commands of a complete bring-up of a cluster.
func BringUpCommands(t testing.TB, plan PlanFunc) []topology.Command {
	t.Helper()
	r := NewCluster()
	var commands []topology.Command
	mustApply := func(c topology.Command) {
		commands = append(commands, c)
		if err, refused := r.Apply(c).(error); refused {
			t.Fatalf("%T was refused: %v", c, err)
		}
	}
	mustApply(InitCommand(512, 3, 4))
	for _, name := range []string{"b", "c", "d"} {
		mustApply(topology.Register{Registration: RegistrationOf(name)})
	}
	for range 10 {
		planned := plan(r.State, AllUp(r.State))
		if len(planned) == 0 {
			return commands
		}
		mustApply(topology.Commit{Operations: planned})
		for _, o := range r.State.Operations {
			switch b := o.Body.(type) {
			case topology.Birth:
				mustApply(topology.Finish{Operation: o.ID, Done: true, Detail: "born"})
			case topology.ChangeMembership:
				mustApply(topology.Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members})
			}
		}
	}
	t.Fatal("the plan does not come to an end")
	return nil
}

// AutoGroups returns an Init with which the planner chooses the number of groups.
func AutoGroups(shards uint64) topology.Init {
	return topology.Init{Shards: shards, Replicas: 3, Groups: 4, AutoGroups: true}
}

// AfterBringUp returns a cluster of four nodes with four groups and 512 shards, at the lowest feature level.
func AfterBringUp(t testing.TB, plan PlanFunc) *Cluster {
	t.Helper()
	return NewCluster().BringUp(t, plan)
}

// BringUp gives a new cluster four nodes with four groups and 512 shards, and returns it.
func (r *Cluster) BringUp(t testing.TB, plan PlanFunc) *Cluster {
	t.Helper()
	for _, c := range BringUpCommands(t, plan) {
		r.Apply(c)
	}
	return r
}

// MustApply is like Apply, but fails the test if the command is refused.
func (r *Cluster) MustApply(t testing.TB, c topology.Command) any {
	t.Helper()
	answer := r.Apply(c)
	if err, refused := answer.(error); refused {
		t.Fatalf("%+v was refused: %v", c, err)
	}
	return answer
}

// WantRefusal checks that a command is refused with a text that contains wantText, and that it changes nothing.
func (r *Cluster) WantRefusal(t testing.TB, c topology.Command, wantText string) {
	t.Helper()
	before := *r.State
	err, refused := r.Apply(c).(error)
	switch {
	case !refused || !strings.Contains(err.Error(), wantText):
		t.Errorf("%+v: got %v, want an error with %q", c, err, wantText)
	case r.State.Revision != before.Revision || len(r.State.Moves) != len(before.Moves) || r.State.LastEvent != before.LastEvent:
		t.Errorf("%+v was refused and has changed something", c)
	}
}

// MostKept returns the most shards that can stay where they are. Each group keeps up to the rounded-down share, and
// the remainder goes to groups that have more than that.
func MostKept(groups []raft.GroupID, countsBefore map[raft.GroupID]int, shards int) int {
	share, remainder := shards/len(groups), shards%len(groups)
	kept := 0
	for _, g := range groups {
		kept += min(countsBefore[g], share)
		if countsBefore[g] > share && remainder > 0 {
			kept++
			remainder--
		}
	}
	return kept
}
