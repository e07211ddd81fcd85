package shardctrler

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Identity says which node this is. It never changes.
type Identity struct {
	ClusterID string
	Node      raft.NodeID
}

// Identity returns the identity of the node, or false if the node is not registered yet.
func (c *Controller) Identity() (Identity, bool) {
	id := c.identity()
	return id, id.Node != 0
}

func (c *Controller) identity() Identity {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.id
}

func (c *Controller) self() raft.NodeID { return c.identity().Node }

// parts returns the identity, the host and the state machine under one lock.
func (c *Controller) parts() (Identity, Host, *Machine) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.id, c.host, c.machine
}

// newMachine creates the state machine for this node's replica of the config group. The controller reads from it
// from then on.
func (c *Controller) newMachine() *Machine {
	m := NewMachine()
	m.highestLevel = c.options.Levels.Highest()
	m.orders = newOrderLog(c.logger)
	c.mu.Lock()
	c.machine = m
	c.mu.Unlock()
	c.changed.Fire()
	return m
}

// configLeadership identifies one leadership of the config group. If two values are equal, the node was the leader for
// the whole time between them.
type configLeadership struct {
	host    Host
	machine *Machine
	term    raft.Term
}

// currentLeadership returns this node's leadership of the config group, or false if the node does not lead that group.
func (c *Controller) currentLeadership() (configLeadership, bool) {
	id, host, machine := c.parts()
	if host == nil || machine == nil || machine.halted.Load() {
		return configLeadership{}, false
	}
	leader, term, known := host.Leader(raft.ConfigGroup)
	return configLeadership{host, machine, term}, known && leader.Node == id.Node
}

// local implements nodeView. It returns this node's replica of the config group, and whether it is up to date.
func (c *Controller) local() (*Machine, bool) {
	c.mu.Lock()
	host, machine, unconfirmed := c.host, c.machine, c.unconfirmed
	c.mu.Unlock()
	if host == nil || machine == nil || machine == unconfirmed || !machine.State().Initialised() {
		return machine, false
	}
	st, ok := host.Status(raft.ConfigGroup)
	return machine, ok && st.Leader.Node != 0 && st.CaughtUp
}

// addrs implements nodeView. It lists the addresses from gossip before the one in the map.
func (c *Controller) addrs(node raft.NodeID) []string {
	id := c.identity()
	var addrs []string
	for _, p := range c.options.Peers.Peers() {
		if p.Node == node && p.ClusterID == id.ClusterID && p.Addr != "" && !slices.Contains(addrs, p.Addr) {
			addrs = append(addrs, p.Addr)
		}
	}
	if m := c.maps.Current(); m != nil {
		if n, ok := m.Node(node); ok && !slices.Contains(addrs, n.Addr) {
			addrs = append(addrs, n.Addr)
		}
	}
	return addrs
}

// peerAddrs implements nodeView. Until the node has an identity, it includes the nodes of any cluster.
func (c *Controller) peerAddrs() []string {
	id := c.identity()
	var addrs []string
	for _, p := range c.options.Peers.Peers() {
		skip := p.ClusterID == "" || (id.ClusterID != "" && p.ClusterID != id.ClusterID) || (id.Node != 0 && p.Node == id.Node)
		if !skip && p.Addr != "" && p.Addr != c.options.Registration.Addr && !slices.Contains(addrs, p.Addr) {
			addrs = append(addrs, p.Addr)
		}
	}
	return addrs
}

// Conns returns a connection to each address of a node.
func (c *Controller) Conns(node raft.NodeID) (conns []grpc.ClientConnInterface) {
	for _, addr := range c.addrs(node) {
		if conn, err := c.dial(addr); err == nil {
			conns = append(conns, conn)
		}
	}
	return conns
}

// currentMap returns the shard map, or the reason why there is none yet.
func (c *Controller) currentMap() (*shardmap.Map, error) {
	if m := c.maps.Current(); m != nil {
		return m, nil
	}
	return nil, c.noMap()
}

// noMap returns why this node has no map.
func (c *Controller) noMap() error {
	if c.identity().Node == 0 {
		return c.noCluster()
	}
	return errNoMap
}

// noCluster returns why this node has no cluster: its settings contradict each other, its cluster has not admitted it, no
// cluster exists yet, or the node cannot tell, because nobody answers at its join addresses.
func (c *Controller) noCluster() error {
	if err := c.CheckOpened(); err != nil {
		return err
	}
	if obstacle, _ := c.options.Joining(); obstacle != "" {
		return &undecidedError{obstacle}
	}
	if obstacle := c.registration.obstacle(); obstacle != "" {
		return &undecidedError{obstacle}
	}
	if c.options.Silent != nil {
		if silent := c.options.Silent(); len(silent) > 0 {
			return &isolatedError{silent}
		}
	}
	return topology.ErrNotInitialised
}

// isolatedError means that a node has no cluster and cannot reach its join addresses. A cluster may well exist.
type isolatedError struct{ silentAddrs []string }

// isolatedText begins the text of each error of a node without a cluster.
const isolatedText = "this node belongs to no cluster yet"

func (e *isolatedError) Error() string {
	return fmt.Sprintf("%s, and no node answers at %s (--join): start the nodes there, or correct the addresses. "+
		"If the cluster exists, do not run init, which would create a second one", isolatedText, strings.Join(e.silentAddrs, ", "))
}

// Is makes the error match ErrNotInitialised.
func (e *isolatedError) Is(target error) bool { return target == topology.ErrNotInitialised }

// undecidedError means that a node has no cluster, because its settings lead to a wrong one or to several, or
// because the right one has not admitted it.
type undecidedError struct{ obstacle string }

func (e *undecidedError) Error() string { return isolatedText + ", because " + e.obstacle }

// Is makes the error match ErrNotInitialised.
func (e *undecidedError) Is(target error) bool { return target == topology.ErrNotInitialised }

// viewChanged returns a channel that is closed when the identity, the peers or a leader may
// have changed.
func (c *Controller) viewChanged() <-chan struct{} { return c.changed.Wait() }

// PeersChanged must be called when the result of Options.Peers has changed.
func (c *Controller) PeersChanged() { c.changed.Fire() }

// LeaderChanged must be called when this node learns which node leads a group, from its
// own replica or from a hint. Node 0 means that there is no leader.
func (c *Controller) LeaderChanged(group raft.GroupID, node raft.NodeID) {
	c.mu.Lock()
	if _, known := c.leaderHints[group]; known || len(c.leaderHints) < hintsMax {
		c.leaderHints[group] = node
	}
	c.mu.Unlock()
	c.changed.Fire()
}

// hintsMax limits the leader hints. Further ones are dropped, which only causes more retries.
const hintsMax = 16_384

// takeHints removes and returns the leader hints of the groups that have a pending operation or move.
func (c *Controller) takeHints(s *topology.State) []LeaderHint {
	c.mu.Lock()
	defer c.mu.Unlock()
	var hints []LeaderHint
	take := func(group raft.GroupID) {
		if node := c.leaderHints[group]; node != 0 {
			hints = append(hints, LeaderHint{group, node})
			delete(c.leaderHints, group)
		}
	}
	for _, o := range s.Operations {
		group, _ := o.Group()
		take(group)
	}
	for _, m := range s.MovesUnderWay() {
		take(m.To)
	}
	return hints
}

func (c *Controller) setWaits(waits []*flotillav1.Wait, notes planner.Notes, oversight *flotillav1.Oversight) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waits, c.notes = waits, notes
	c.oversight = oversight
}
