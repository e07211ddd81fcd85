package topology

import (
	"bytes"
	"compress/flate"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// DecisionInputs holds all inputs of a decision: the state and what the planner observed. It is stored with the
// decision, so that the decision can be explained and replayed later.
type DecisionInputs struct {
	State    *State
	Observed Observed
}

// The first byte of encoded inputs says whether they are compressed.
const (
	inputsPlain byte = iota
	inputsPacked
)

// encodeInputs encodes the inputs of a decision. It leaves out what no decision depends on, such as events, old configs
// and moves that have ended for good.
func encodeInputs(s *State, o Observed) []byte {
	c := &codec{b: []byte{inputsPlain}}
	trimmed, config := *s, s.Config()
	trimmed.Configs = s.Configs[max(0, len(s.Configs)-1):]
	trimmed.Moves = slices.DeleteFunc(slices.Clone(s.Moves), func(m Move) bool {
		mayBeCancelled := s.Has(protocol.Level7) && m.isInterrupted(s) && config.Owner(m.Shard) == m.To
		return !m.Active() && !mayBeCancelled
	})
	c.inputs(&trimmed, &o)
	return c.b
}

func (c *codec) inputs(s *State, o *Observed) {
	c.version(recordVersion)
	c.meta(s)
	codeList(c, &s.Nodes, c.node)
	codeList(c, &s.Groups, c.group)
	c.shards(&s.Shards)
	codeList(c, &s.Configs, c.config)
	codeList(c, &s.Operations, c.operation)
	codeList(c, &s.Moves, c.move)
	c.observed(o)
	// hasMore reports whether an optional part follows. When writing, the argument says whether the part is written.
	// When reading, the part follows if any input is left.
	hasMore := func(isWritten bool) bool { return isWritten || (c.reading && len(c.b) > 0) }
	if hasMore(len(s.Doubts) > 0 || s.Lost != (Lost{}) || s.Has(protocol.Level2)) {
		c.lost(&s.Lost)
		codeList(c, &s.Doubts, c.doubt)
	}
	if hasMore(s.Has(protocol.Level2)) {
		c.level(&s.Level, protocol.Level2)
	}
	if s.Has(protocol.Level4) {
		c.settings(&s.Policy)
		c.capacities(o)
	}
	if s.Has(protocol.Level5) {
		c.damage(o)
		codeList(c, &s.Failures, c.failures)
		for i := range o.Nodes {
			c.fields(&o.Nodes[i].Millicores)
		}
		if s.Has(protocol.Level6) {
			codeList(c, &s.Placements, c.placement)
			c.fields(&s.Policy.Hash, &o.CopiesMax)
			codeNumbers(c, &o.Ending)
			codeList(c, &o.Imports, func(m *ObservedImport) { c.fields(&m.Move, &m.ReceivedBytes, &m.TotalBytes) })
			c.holds(&s.Holds)
			c.learnerProgress(o)
			for i := range o.Nodes {
				c.fields(&o.Nodes[i].MovesMax)
			}
		}
		if s.Has(protocol.Level7) {
			c.speeds(s, o)
			codeList(c, (*[]Maintenance)(&s.Maintenances), c.maintenance)
			codeList(c, (*[]Reassigned)(&s.earlierPins), c.reassigned)
			c.fields(&s.zonesArriveUntil)
			c.costs(o)
			c.strains(&o.Strains)
		}
		if s.Has(protocol.Level8) {
			c.settling(&o.Strains)
		}
		if hasMore(o.ZonesArriving) {
			c.fields(&o.ZonesArriving)
		}
	}
}

// compressors is a pool, because each flate.Writer takes a megabyte.
var compressors = sync.Pool{New: func() any {
	// NewWriter fails only for an invalid level.
	w, _ := flate.NewWriter(io.Discard, flate.BestSpeed)
	return w
}}

// packInputs is like encodeInputs, with compression. It returns nil if the result is too large to be stored.
func packInputs(s *State, o Observed) []byte {
	plain := encodeInputs(s, o)
	var packed bytes.Buffer
	packed.WriteByte(inputsPacked)
	w := compressors.Get().(*flate.Writer)
	defer compressors.Put(w)
	w.Reset(&packed)
	_, err := w.Write(plain[1:])
	if err == nil {
		err = w.Close()
	}
	if err != nil || packed.Len() > inputsBytesMax {
		return nil
	}
	return packed.Bytes()
}

// DecodeInputs decodes the stored inputs of a decision.
func DecodeInputs(b []byte) (DecisionInputs, error) {
	if len(b) == 0 {
		return DecisionInputs{}, fmt.Errorf("its inputs were too large to store")
	}
	c := &codec{b: b[1:], reading: true}
	if b[0] == inputsPacked {
		plain, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(b[1:])), unpackedInputsMax))
		if err != nil {
			return DecisionInputs{}, fmt.Errorf("%w: %w", errMalformed, err)
		}
		c.b = plain
	}
	s, o := new(State), Observed{}
	c.inputs(s, &o)
	if err := c.end(); err != nil {
		return DecisionInputs{}, err
	}
	return DecisionInputs{s, o}, CheckState(s)
}

// withoutUnusedLoads returns the observation without the loads, unless a planned operation depends on them.
func (o Observed) withoutUnusedLoads(planned []Operation) Observed {
	if slices.ContainsFunc(planned, func(op Operation) bool { return dependsOnLoad(op.Body) }) {
		return o
	}
	o.Quiet = 0
	o.Groups = slices.Clone(o.Groups)
	for i := range o.Groups {
		o.Groups[i].Measured, o.Groups[i].Over, o.Groups[i].Loads = 0, 0, nil
	}
	return o
}

func dependsOnLoad(b Body) bool {
	switch b.(type) {
	case Reassign, NoteEffect, Rebalance:
		return true
	}
	return false
}

func (c *codec) observed(o *Observed) {
	codeList(c, &o.Nodes, func(n *ObservedNode) { c.fields(&n.ID, &n.Alive, &n.Ready, &n.Silent) })
	codeList(c, &o.Groups, c.observedGroup)
	c.fields(&o.Quiet)
}

// capacities writes or reads the observations that feature level 4 adds. It must be called after the method observed,
// which reads the lists of nodes and groups.
func (c *codec) capacities(o *Observed) {
	c.fields(&o.Steady)
	for i := range o.Nodes {
		n := &o.Nodes[i]
		c.fields(&n.Cores, &n.Disk.Free, &n.Disk.Total, &n.Disk.Reserve)
	}
	for i := range o.Groups {
		size := &o.Groups[i].Size
		c.fields(&o.Groups[i].Cooling, &size.Known, &size.Usual)
		codeList(c, &size.Unusual, func(s *ShardSize) { c.fields(&s.Shard, &s.Bytes) })
	}
}

// damage writes or reads the observations of damage that feature level 5 adds.
func (c *codec) damage(o *Observed) {
	for _, g := range o.Groups {
		for i := range g.Members {
			c.fields(&g.Members[i].Damaged, &g.Members[i].Unrepaired)
		}
	}
}

// learnerProgress writes or reads the progress of the learners, which feature level 6 adds.
func (c *codec) learnerProgress(o *Observed) {
	for _, g := range o.Groups {
		for i := range g.Members {
			if g.Members[i].Learner {
				c.fields(&g.Members[i].WrittenBytes, &g.Members[i].CatchingUp)
			}
		}
	}
}

func (c *codec) observedGroup(g *ObservedGroup) {
	c.fields(&g.ID, &g.Leader, &g.Term, &g.Epoch, &g.Joint, &g.Hold)
	codeList(c, &g.Members, func(m *ObservedMember) {
		// The format stores each member as a list of one element.
		if count := c.count(1); count != 1 {
			c.fail("%d members where one is", count)
		}
		c.member(&m.Member)
		c.fields(&m.Lag, &m.Stalled)
	})
	c.fields(&g.Measured, &g.Over)
	codeList(c, &g.Loads, func(l *ShardLoad) { c.fields(&l.Shard, &l.Reads, &l.Writes, &l.Bytes) })
}
