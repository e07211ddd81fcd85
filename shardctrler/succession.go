package shardctrler

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/nodename"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file handles two data directories with one node name, as after the replacement of a disk. The new node (an applicant)
// must wait until the old one counts as lost, and then takes its name. If the old one returns, it runs under a changed name
// until it can reclaim its own. The config group's rules for that are in topology/succession.go.

const (
	// applicantTTL is how long the status shows a node that no longer asks for a name.
	applicantTTL = 5 * time.Second
	// reclaimEvery is how often a replaced node asks for its name, while the node that has it is down.
	reclaimEvery = time.Second
)

// applicants remembers the nodes that the leader has refused because their names are taken. They are in no map, so
// the status would not show them otherwise. It is safe for concurrent use.
type applicants struct {
	mu sync.Mutex
	// byName has the latest applicant for each name, so at most one for each node.
	byName map[string]applicant
}

type applicant struct {
	text    string
	askedAt time.Time
}

// refuse records a registration whose name is taken, and returns its error.
func (a *applicants) refuse(s *topology.State, addr string, taken *topology.NameTakenError, now time.Time) error {
	reason := explainNameTaken(s, taken, now)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byName == nil {
		a.byName = make(map[string]applicant)
	}
	a.byName[taken.Name] = applicant{fmt.Sprintf("a new node at %s waits to join: %s", addr, reason), now}
	return status.Error(codes.AlreadyExists, reason)
}

// admit forgets the applicant that has now joined under a name.
func (a *applicants) admit(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.byName, name)
}

// addTo returns the oversight with a warning for each applicant. It does not modify its argument.
func (a *applicants) addTo(o *flotillav1.Oversight, now time.Time) *flotillav1.Oversight {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.byName, func(_ string, v applicant) bool { return now.Sub(v.askedAt) > applicantTTL })
	if o == nil || len(a.byName) == 0 {
		return o
	}
	o = proto.CloneOf(o)
	for _, name := range slices.Sorted(maps.Keys(a.byName)) {
		o.Concerns = append(o.Concerns, concern.Other.Warnings(a.byName[name].text)...)
	}
	return o
}

// explainNameTaken says why a new node must wait for its name, and for how long. The node prints each new text, so the
// text has a fixed time instead of a countdown.
func explainNameTaken(s *topology.State, taken *topology.NameTakenError, now time.Time) string {
	holder, _ := s.Node(taken.Node)
	lostAt, isDown := topology.LostAt(s, holder)
	inMaintenance := s.Maintenances.Has(holder.ID)
	replaceAfter, until := topology.ReplaceAfter(s.Policy), topology.TimeText((lostAt+999)/1000*1000)
	var wait string
	switch {
	case !isDown:
		wait = fmt.Sprintf("still counts as running. The new node takes the name if that one is down for replace-after (%v)", replaceAfter)
	case inMaintenance:
		wait = fmt.Sprintf("is in maintenance. In case that directory returns, the new node waits until %s, and then takes the name", until)
	case lostAt > now.UnixMilli():
		wait = fmt.Sprintf("is down. In case that directory returns, the new node waits for replace-after (%v), until %s, and then takes the name", replaceAfter, until)
	default:
		return taken.Error()
	}
	return fmt.Sprintf("the name %q belongs to node %d, which has another data directory and %s. If it is lost for good, `flotilla node remove %s` ends the wait",
		taken.Name, taken.Node, wait, taken.Name)
}

// reclaimName gives a node that runs under a changed name its own again, once the node that has taken it is lost or
// removed. That is the usual end if a volume was merely unmounted: the old directory returns instead of its successor.
func (c *Controller) reclaimName(ctx context.Context) {
	name := c.options.Registration.Name
	for ctx.Err() == nil {
		changed := c.maps.Changed()
		if !mayReclaim(c.maps.Current(), c.self(), name) {
			sleep(ctx, time.Hour, changed)
			continue
		}
		callCtx, cancel := context.WithTimeout(ctx, registerTimeout)
		_, _ = c.RegisterAgain(callCtx) // The next round repeats it.
		cancel()
		sleep(ctx, reclaimEvery)
	}
}

// mayReclaim reports whether a node is listed under a changed name, and no running node has its own.
func mayReclaim(m *shardmap.Map, self raft.NodeID, name string) bool {
	if m == nil {
		return false
	}
	own, _ := m.Node(self)
	isRunningHolder := func(n shardmap.Node) bool { return n.Name == name && n.State != shardmap.NodeDown }
	return own.Name == nodename.Replaced(name, uint64(self)) && !slices.ContainsFunc(m.Nodes, isRunningHolder)
}
