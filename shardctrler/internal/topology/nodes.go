package topology

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func (d *draft) init(c Init) (Registered, error) {
	if d.Initialised() {
		return Registered{}, ErrInitialised
	}
	if err := c.Check(); err != nil {
		return Registered{}, err
	}
	d.ClusterID = c.ClusterID
	d.Policy = Policy{Replicas: c.Replicas, Groups: c.Groups, ReplaceAfter: c.ReplaceAfter}
	d.setLevel(c.Level)
	if c.AutoGroups && d.Has(protocol.Level4) {
		d.Policy.AutoGroups = true
		d.touched[recordKey{kind: recordSettings}] = true
	}
	if d.Has(protocol.Level6) {
		d.Policy.ClusterName, d.Policy.Hash = c.ClusterName, c.Hash
		d.touched[recordKey{kind: recordSettings}] = true
	}
	d.resetShards(int(c.Shards))
	d.LastNode, d.LastGroup = 1, raft.ConfigGroup
	d.putNode(Node{Registration: c.First, ID: d.LastNode, State: shardmap.NodeUp, Since: d.Time})
	d.putGroup(Group{
		ID: raft.ConfigGroup, Epoch: 1, LastReplica: 1, Born: true,
		Members: []shardmap.Member{{Replica: 1, Node: d.LastNode, First: true}},
	})
	d.addEvent("init", "cluster", fmt.Sprintf("an operator asked node 1 (%s) for %d shards in %d groups of %d replicas",
		c.First.Name, c.Shards, c.Groups, c.Replicas))
	if d.Has(protocol.Level9) {
		c.Protection.applyTo(d)
	}
	return Registered{ClusterID: d.ClusterID, Node: d.LastNode}, nil
}

// Check refuses parameters that no cluster can have.
func (c Init) Check() error {
	if c.ClusterID == "" || len(c.ClusterID) > textMax {
		return Invalidf("the cluster ID has %d bytes: want 1 to %d", len(c.ClusterID), textMax)
	}
	if c.Shards > shardmap.ShardsMax {
		return Invalidf("%d shards: want at most %d", c.Shards, shardmap.ShardsMax)
	}
	if err := (shardmap.Sharding{Shards: int(c.Shards), Hash: c.Hash}).Check(); err != nil {
		return Invalidf("%v", err)
	}
	if c.Replicas == 0 || c.Replicas > ReplicasMax {
		return Invalidf("%s: want 1 to %d", phrase.StoredCount(c.Replicas, "replica"), ReplicasMax)
	}
	// GroupsMax includes the config group.
	if limit := min(c.Shards, GroupsMax-1); c.Groups == 0 || c.Groups > limit {
		return Invalidf("%s for %s: want 1 to %d", phrase.StoredCount(c.Groups, "group"), phrase.StoredCount(c.Shards, "shard"), limit)
	}
	if err := c.Protection.check(new(State)); err != nil {
		return err
	}
	return c.First.Check()
}

// Check refuses an incomplete registration.
func (r Registration) Check() error {
	for _, f := range []struct{ what, text string }{
		{"random id", r.RandomID}, {"name", r.Name}, {"gRPC address", r.Addr},
	} {
		if f.text == "" {
			return Invalidf("the node sent no %s", f.what)
		}
	}
	for _, text := range []string{r.RandomID, r.Name, r.Zone, r.Addr, r.GossipAddr, r.RespAddr, r.HTTPAddr, r.Version} {
		if len(text) > textMax {
			return Invalidf("%q... has %d bytes: want at most %d", text[:16], len(text), textMax)
		}
	}
	return nil
}

func (d *draft) register(c Register) (Registered, error) {
	knownNode, isKnown, err := checkIdentity(&d.State, c)
	if err != nil {
		return Registered{}, err
	}
	grant, err := grantName(&d.State, c, cmp.Or(knownNode.ID, c.Node))
	c.Name = grant.name
	switch {
	case err != nil:
		return Registered{}, err
	case isKnown:
		grant.renameReplaced(d, knownNode.ID)
		return d.registerAgain(knownNode, c.Registration), nil
	case len(d.Nodes) >= nodesMax && !d.deleteRemovedNode():
		return Registered{}, ErrTooManyNodes
	}
	// An unknown node that already has an ID got it in a log entry that a recovery has lost. It keeps that ID.
	id := c.Node
	if id == 0 {
		d.LastNode++
		id = d.LastNode
	}
	grant.renameReplaced(d, id)
	d.putNode(Node{Registration: c.Registration, ID: id, State: shardmap.NodeUp, Since: d.Time})
	d.addEvent("register", SubjectNode(id), fmt.Sprintf("%q at %s joined, zone %q", c.Name, c.Addr, c.Zone))
	return Registered{ClusterID: d.ClusterID, Node: id}, nil
}

// deleteRemovedNode makes room for a new node by deleting the record of the first removed node that has no replicas. It
// reports whether there was one. If the deleted node comes back, it is refused, because its ID is unknown. IDs in
// State.Lost are an exception: they are accepted even if unknown, because log entries that a recovery has lost may have
// assigned them. So the records of nodes with such IDs are never deleted.
func (d *draft) deleteRemovedNode() bool {
	i := slices.IndexFunc(d.Nodes, func(n Node) bool {
		return n.State == shardmap.NodeRemoved && !d.Lost.Nodes.contains(uint64(n.ID)) && ReplicasAt(&d.State, n.ID) == 0
	})
	if i < 0 {
		return false
	}
	remove(d, &d.Nodes, d.Nodes[i].ID)
	return true
}

// CheckRegister returns an error if a registration would be refused. Otherwise, if the node has registered before, it
// returns its record and true.
func (s *State) CheckRegister(c Register) (knownNode Node, isKnown bool, err error) {
	knownNode, isKnown, err = checkIdentity(s, c)
	if err != nil {
		return Node{}, false, err
	}
	if _, err := grantName(s, c, cmp.Or(knownNode.ID, c.Node)); err != nil {
		return Node{}, false, err
	}
	return knownNode, isKnown, nil
}

// checkIdentity is like State.CheckRegister, but does not check whether the name is free.
func checkIdentity(s *State, c Register) (knownNode Node, isKnown bool, err error) {
	if err := c.Registration.Check(); err != nil {
		return Node{}, false, err
	}
	if err := s.checkLevel(c); err != nil {
		return Node{}, false, err
	}
	if c.ClusterID != "" && c.ClusterID != s.ClusterID {
		return Node{}, false, fmt.Errorf("%w: it belongs to %s, and this cluster is %s", ErrOtherCluster, c.ClusterID, s.ClusterID)
	}
	knownNode, isKnown = s.byRandomID(c.RandomID)
	nodeWithID, idTaken := s.Node(c.Node)
	// A node without a random ID is a placeholder that addUnknownNodes has added.
	idTaken = idTaken && nodeWithID.RandomID != ""
	switch {
	case isKnown && knownNode.State == shardmap.NodeRemoved:
		return Node{}, false, ErrNodeRemoved
	case isKnown && c.Node != 0 && c.Node != knownNode.ID:
		return Node{}, false, fmt.Errorf("%w: it says that it is node %d, but its random ID is that of node %d", ErrUnknownNode, c.Node, knownNode.ID)
	case !isKnown && c.Node != 0 && (idTaken || !s.Lost.Nodes.contains(uint64(c.Node))):
		return Node{}, false, fmt.Errorf("%w: it says that it is node %d", ErrUnknownNode, c.Node)
	}
	return knownNode, isKnown, nil
}

// registerAgain updates the registration of a known node.
func (d *draft) registerAgain(node Node, current Registration) Registered {
	if node.Registration != current {
		previous := node.Registration
		node.Registration = current
		d.putNode(node)
		if previous.Zone == "" && current.Zone != "" {
			setZoneArrival(d, d.Time+ZonePauseMax.Milliseconds())
		}
		d.addEvent("register", SubjectNode(node.ID), fmt.Sprintf("started again with %s, before %s", current, previous))
	}
	return Registered{ClusterID: d.ClusterID, Node: node.ID}
}

// String formats the registration. The text is stored in events, so it must not change.
func (r Registration) String() string {
	return fmt.Sprintf("name %q zone %q addr %s gossip %s resp %s http %s version %s",
		r.Name, r.Zone, r.Addr, r.GossipAddr, r.RespAddr, r.HTTPAddr, r.Version)
}

// setNodeState records that a node went down or came back. It refuses to change a node that an operator has removed. A
// node that was being drained when it went down is drained again when it comes back. It removes a node only if
// that is obsolete.
func (d *draft) setNodeState(o Operation, c SetNodeState) error {
	n, ok := d.Node(c.Node)
	if ok && c.State == shardmap.NodeRemoved && IsObsolete(&d.State, n) {
		markRemoved(d, n)
		d.addOperationEvent(d.withID(o), c.Kind(), SubjectNode(n.ID), fmt.Sprintf("%v: %s", c.State, o.Reason))
		return nil
	}
	goesDown := ok && c.State == shardmap.NodeDown && (n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining)
	comesUp := ok && c.State == shardmap.NodeUp && n.State == shardmap.NodeDown
	if !goesDown && !comesUp {
		return Stalef("node %d cannot become %v: it is %v", phrase.Node(c.Node), c.State, n.State)
	}
	n.State, n.Since = c.State, d.Time
	if comesUp && n.Drain {
		n.State = shardmap.NodeDraining
	}
	d.putNode(n)
	d.addOperationEvent(d.withID(o), c.Kind(), SubjectNode(n.ID), fmt.Sprintf("%v: %s", c.State, o.Reason))
	return nil
}

func (d *draft) drainNode(c DrainNode) error {
	asMany := DrainNodes{Nodes: []raft.NodeID{c.Node}, Back: c.Back}
	if d.Has(protocol.Level6) {
		err, _ := asMany.applyTo(d).(error)
		return err
	}
	n, ok := d.Node(c.Node)
	switch {
	case !ok || n.State == shardmap.NodeRemoved:
		return Invalidf("there is no node %d", phrase.Node(c.Node))
	case c.Back && !n.Drain:
		return Invalidf("node %d is not being drained: it is %v", phrase.Node(c.Node), n.State)
	case !c.Back && n.Drain:
		// This is a retry. The first response may have been lost.
		return nil
	case !c.Back && n.State == shardmap.NodeDown:
		return Stalef("node %d is down and cannot be drained. If it is lost for good, remove it with `flotilla node remove %s`", phrase.Node(c.Node), n.Name)
	}
	if !c.Back {
		if err := asMany.checkOthers(&d.State); err != nil {
			return err
		}
	}
	d.setDrain(n, !c.Back)
	return nil
}

// setDrain begins or ends the drain of a node.
func (d *draft) setDrain(n Node, drain bool) {
	state, description := shardmap.NodeUp, "back: it takes part again"
	if drain {
		state, description = shardmap.NodeDraining, "drained: its replicas go to other nodes"
		n.dropPins(d)
	}
	n.Drain = drain
	if n.State != shardmap.NodeDown {
		n.State, n.Since = state, d.Time
	}
	d.putNode(n)
	d.addEvent("drain-node", SubjectNode(n.ID), "an operator wants it "+description)
}

// ReplicasAt counts the replicas that a node has or should create.
func ReplicasAt(s *State, node raft.NodeID) (n int) {
	for _, g := range s.Groups {
		if slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == node }) {
			n++
		}
	}
	return n
}

func (d *draft) removeNode(c RemoveNode) error {
	n, ok := d.Node(c.Node)
	switch {
	case !ok:
		return Invalidf("there is no node %d", phrase.Node(c.Node))
	case n.State == shardmap.NodeRemoved:
		// This is a retry. The first attempt may have gone through the removed node, which has stopped.
		return nil
	}
	replicas := ReplicasAt(&d.State, n.ID)
	if replicas > 0 && n.State == shardmap.NodeDraining {
		return Stalef("node %d is being drained and still has %s: remove it when `flotilla node list` shows none", phrase.Node(n.ID), phrase.StoredCount(replicas, "replica"))
	}
	if replicas > 0 && n.State != shardmap.NodeDown {
		return Stalef("node %d is %v and has %s: drain it first with `flotilla node drain %s`", phrase.Node(n.ID), n.State, phrase.StoredCount(replicas, "replica"), n.Name)
	}
	if replicas > 0 {
		if err := d.checkQuorumsWithout(n); err != nil {
			return err
		}
	}
	markRemoved(d, n)
	d.addEvent("remove-node", SubjectNode(n.ID), fmt.Sprintf("an operator removes %q; its %d replicas are made anew elsewhere", n.Name, replicas))
	return nil
}

// markRemoved removes a node, and deletes what other records say about it.
func markRemoved(d *draft, n Node) {
	n.State, n.Since = shardmap.NodeRemoved, d.Time
	d.putNode(n)
	n.dropPins(d)
	removeIfPresent(d, &d.Speeds, n.ID)
	removeIfPresent(d, &d.Failures, n.ID)
	removeIfPresent(d, &d.Journals, n.ID)
	endMaintenance(d, n.ID, "the node is removed")
	replaceCertificates(d, n.ID, nil)
}

// checkQuorumsWithout refuses to remove a node if a group would have no majority without it.
func (d *draft) checkQuorumsWithout(n Node) error {
	for _, g := range d.Groups {
		voters, votersUp, isVoter := 0, 0, false
		for _, m := range g.Members {
			if m.Learner {
				continue
			}
			voters++
			if m.Node == n.ID {
				isVoter = true
				continue
			}
			if node, ok := d.Node(m.Node); ok && (node.State == shardmap.NodeUp || node.State == shardmap.NodeDraining) {
				votersUp++
			}
		}
		if isVoter && votersUp <= voters/2 && !(g.Leaving && len(d.ShardsOf(g.ID)) == 0) {
			return Stalef("group %d would have no majority: %d of its %d voters are up without node %d. Bring back this node or another one of the group first", g.ID, votersUp, voters, phrase.Node(n.ID))
		}
	}
	return nil
}
