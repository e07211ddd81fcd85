package routing

import (
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file simulates the cluster's side of transactions on several shards. The home is the group that decides, and
// the others are participants. A participant keeps its prepared writes as an intent, and asks the home if the client
// falls silent. The home sends the participants its decision.

// simNumber is a number in a session of a shard.
type simNumber struct {
	shard       shardmap.ShardID
	client, seq uint64
}

func simNumberOf(n *flotillav1.TxnNumber) simNumber {
	return simNumber{shardmap.ShardID(n.GetShard()), n.GetClientId(), n.GetSeq()}
}

// simIntent is a prepared participant.
type simIntent struct {
	number, home simNumber
	parts        []*flotillav1.TxnPart
	verdict      flotillav1.Txn_Verdict
	heardAt      time.Time
}

// simDecision is the decision of a home.
type simDecision struct {
	verdict      flotillav1.Txn_Verdict
	participants []simNumber
	// unconfirmed counts the participants that have not confirmed the decision.
	unconfirmed int
}

type simTxns struct {
	intents   map[simNumber]*simIntent
	decisions map[simNumber]*simDecision
	// answers holds the recorded responses to Decides, and to Prepares that have been resolved.
	answers map[simNumber]*flotillav1.Response
	states  []simState
	counts  map[string]int
}

// simState records the number of writes in each shard from a given time on. A transaction counts in all its shards as
// soon as it is decided.
type simState struct {
	time        time.Time
	writeCounts []int
}

func newSimTxns() simTxns {
	return simTxns{
		intents:   make(map[simNumber]*simIntent),
		decisions: make(map[simNumber]*simDecision),
		answers:   make(map[simNumber]*flotillav1.Response),
		counts:    make(map[string]int),
	}
}

// recordState adds the present state to x.states.
func (x *simTxns) recordState(s *simulation) {
	writeCounts := make([]int, len(s.shards))
	for i, shard := range s.shards {
		writeCounts[i] = len(shard.log)
	}
	for _, intent := range x.intents {
		if d := x.decisions[intent.home]; d != nil && d.verdict == flotillav1.Txn_COMPARED {
			// The transaction is decided, but this participant has not applied it yet.
			for _, part := range intent.parts {
				for _, op := range part.Ops {
					if op.GetPut() != nil {
						writeCounts[part.Shard]++
					}
				}
			}
		}
	}
	x.states = append(x.states, simState{s.now, writeCounts})
}

// simNotReady stands for a response that is not ready yet.
var simNotReady = new(flotillav1.Response)

// simCompare returns a compare that holds or not, as requested. In the simulation, only a compare with version 1 holds.
func simCompare(shard shardmap.ShardID, holds bool) *flotillav1.Compare {
	c := &flotillav1.Compare{Target: flotillav1.Compare_VERSION, Key: keyIn(shard), Version: 2}
	if holds {
		c.Version = 1
	}
	return c
}

func simVerdict(parts []*flotillav1.TxnPart) flotillav1.Txn_Verdict {
	for _, p := range parts {
		for _, c := range p.Compares {
			if c.Version != 1 {
				return flotillav1.Txn_NOT_COMPARED
			}
		}
	}
	return flotillav1.Txn_COMPARED
}

func (s *simulation) serveTxn(group raft.GroupID, q *flotillav1.Request) *flotillav1.Response {
	txn := q.Txn
	leadShard := s.shards[q.Shard]
	s.txns.counts[txn.Step.String()]++
	if txn.Step == flotillav1.Txn_RESOLVE {
		return s.release(simNumberOf(txn.Participant))
	}
	number := simNumber{shardmap.ShardID(q.Shard), q.GetSession().GetClientId(), q.GetSession().GetSeq()}
	if intent := s.txns.intents[number]; intent != nil {
		intent.heardAt = s.now
		return &flotillav1.Response{Verdict: intent.verdict}
	}
	isRecorded := false
	if txn.Step != flotillav1.Txn_READ {
		var refusal *flotillav1.Response
		if _, isRecorded, refusal = leadShard.lookUp(q.Session, s.groupTime(group)); refusal.GetVerdict() == flotillav1.Txn_ABORTED {
			return &flotillav1.Response{Verdict: flotillav1.Txn_ABORTED}
		} else if refusal != nil {
			return refusal
		}
	}
	if isRecorded {
		return s.answerTxn(txn, number)
	}
	if len(txn.Parts) == 0 {
		// This step is only a keep-alive.
		return &flotillav1.Response{Code: flotillav1.Code_BUSY}
	}
	for _, part := range txn.Parts {
		switch shard := s.shards[part.Shard]; {
		case shard.owner != group:
			p := &flotillav1.Response{Code: flotillav1.Code_MOVED}
			if !s.chance(30) {
				p.Group = uint64(shard.owner)
				p.Parts = []*flotillav1.TxnAnswer{{Shard: part.Shard}}
			}
			return p
		case shard.lock != nil && len(part.Ops)+len(part.Compares) > 0:
			return &flotillav1.Response{Code: flotillav1.Code_BUSY, Locked: true}
		}
	}
	switch txn.Step {
	case flotillav1.Txn_READ:
		return s.readParts(txn.Parts)
	case flotillav1.Txn_PREPARE:
		intent := &simIntent{number: number, home: simNumberOf(txn.Home), parts: txn.Parts, verdict: simVerdict(txn.Parts), heardAt: s.now}
		s.txns.intents[number] = intent
		for _, part := range txn.Parts {
			s.shards[part.Shard].lock = intent
		}
		s.schedule(300*time.Millisecond, func() { s.askHomeIfSilent(intent) })
		return &flotillav1.Response{Verdict: intent.verdict}
	}
	s.decide(txn, number)
	if s.chance(5) {
		return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN}
	}
	return s.answerTxn(txn, number)
}

// decide is the commit point.
func (s *simulation) decide(txn *flotillav1.Txn, number simNumber) {
	d := &simDecision{verdict: txn.Verdict, unconfirmed: len(txn.Participants)}
	if simVerdict(txn.Parts) != flotillav1.Txn_COMPARED {
		d.verdict = flotillav1.Txn_NOT_COMPARED
	}
	for _, n := range txn.Participants {
		if s.txns.intents[simNumberOf(n)] == nil {
			s.t.Errorf("%v was decided without an intent of %v", number, n)
		}
		d.participants = append(d.participants, simNumberOf(n))
	}
	s.txns.decisions[number] = d
	s.carryOut(number, txn.Parts, d.verdict)
	s.txns.recordState(s)
	for _, n := range d.participants {
		s.schedule(s.shortDelay(), func() { s.resolve(n, d) })
	}
}

// carryOut applies parts and records the response.
func (s *simulation) carryOut(number simNumber, parts []*flotillav1.TxnPart, verdict flotillav1.Txn_Verdict) {
	p := &flotillav1.Response{Verdict: verdict, Compared: verdict == flotillav1.Txn_COMPARED}
	for _, part := range parts {
		shard := s.shards[part.Shard]
		ops := part.Ops
		if !p.Compared {
			ops = part.Otherwise
		}
		for _, op := range ops {
			if put := op.GetPut(); put != nil {
				shard.log = append(shard.log, string(put.Value))
			}
			n := len(shard.log)
			p.Results = append(p.Results, &flotillav1.Result{Version: uint64(n), Number: int64(n)})
		}
	}
	s.txns.answers[number] = p
	lead := s.shards[number.shard]
	if lead.answers[number.client] == nil {
		lead.answers[number.client] = make(map[uint64]int)
	}
	lead.answers[number.client][number.seq] = len(lead.log)
}

// resolve sends the home's decision to a participant, and repeats that until the participant has confirmed it.
func (s *simulation) resolve(number simNumber, d *simDecision) {
	if s.chance(10) || s.leaders[s.shards[number.shard].owner] == 0 {
		s.schedule(20*time.Millisecond, func() { s.resolve(number, d) })
		return
	}
	if intent := s.txns.intents[number]; intent != nil {
		s.endIntent(intent, d.verdict)
	}
	d.unconfirmed--
}

// endIntent unlocks the shards of an intent, and carries out its parts unless the verdict is ABORTED.
func (s *simulation) endIntent(intent *simIntent, verdict flotillav1.Txn_Verdict) {
	delete(s.txns.intents, intent.number)
	for _, part := range intent.parts {
		s.shards[part.Shard].lock = nil
	}
	if verdict == flotillav1.Txn_ABORTED {
		s.closeNumber(intent.number)
		return
	}
	s.carryOut(intent.number, intent.parts, verdict)
}

// closeNumber records that no write with the number can take effect any more.
func (s *simulation) closeNumber(n simNumber) {
	s.shards[n.shard].closeNumber(&flotillav1.Outcome{ClientId: n.client, Seq: n.seq})
}

// release handles a Resolve from the client. The client must only release transactions that were not decided.
func (s *simulation) release(number simNumber) *flotillav1.Response {
	if intent := s.txns.intents[number]; intent != nil {
		if s.txns.decisions[intent.home] != nil {
			s.t.Errorf("%v was released after %v had decided", number, intent.home)
		}
		s.endIntent(intent, flotillav1.Txn_ABORTED)
	} else if s.txns.answers[number] != nil {
		s.t.Errorf("%v was released after it had been carried out", number)
	} else {
		s.closeNumber(number)
	}
	return &flotillav1.Response{Verdict: flotillav1.Txn_ABORTED}
}

// askHomeIfSilent asks the home about an intent if the client has been silent.
func (s *simulation) askHomeIfSilent(intent *simIntent) {
	if s.txns.intents[intent.number] != intent {
		return
	}
	home := s.shards[intent.home.shard]
	if wait := 300*time.Millisecond - s.now.Sub(intent.heardAt); wait > 0 || s.leaders[home.owner] == 0 {
		s.schedule(max(wait, 20*time.Millisecond), func() { s.askHomeIfSilent(intent) })
		return
	}
	if d := s.txns.decisions[intent.home]; d != nil {
		// The home will send its decision.
		return
	}
	s.txns.counts["ask"]++
	s.closeNumber(intent.home)
	s.endIntent(intent, flotillav1.Txn_ABORTED)
}

// answerTxn returns the recorded response to a step.
func (s *simulation) answerTxn(txn *flotillav1.Txn, number simNumber) *flotillav1.Response {
	recorded := s.txns.answers[number]
	p := &flotillav1.Response{Verdict: recorded.Verdict, Compared: recorded.Compared, Results: recorded.Results}
	d := s.txns.decisions[number]
	if txn.Step == flotillav1.Txn_PREPARE || !txn.Results {
		return p
	}
	if d.unconfirmed > 0 {
		return simNotReady
	}
	for _, n := range d.participants {
		part := &flotillav1.TxnAnswer{Shard: uint64(n.shard)}
		if lead := s.shards[n.shard]; n.seq >= lead.lowest[n.client] {
			// The shard has not discarded the response yet.
			part.Results = s.txns.answers[n].Results
		}
		p.Parts = append(p.Parts, part)
	}
	return p
}

func (s *simulation) readParts(parts []*flotillav1.TxnPart) *flotillav1.Response {
	p := new(flotillav1.Response)
	for _, part := range parts {
		n := uint64(len(s.shards[part.Shard].log))
		a := &flotillav1.TxnAnswer{Shard: part.Shard}
		if part.Check {
			a.Changed = n != part.Since
		} else {
			a.Writes = n
			for range part.Ops {
				a.Results = append(a.Results, &flotillav1.Result{Number: int64(n)})
			}
		}
		p.Parts = append(p.Parts, a)
	}
	return p
}

// checkTxns checks that no lock is left, and that each read of several shards saw a state that existed at one point in
// time.
func (s *simulation) checkTxns() {
	if len(s.txns.intents) > 0 {
		s.t.Errorf("%d intents are left", len(s.txns.intents))
	}
	for id, shard := range s.shards {
		if shard.lock != nil {
			s.t.Errorf("shard %d is locked by %v", id, shard.lock.number)
		}
	}
	for _, c := range s.calls {
		if len(c.shards) > 1 && !c.isWrite && c.delivery.Failure == nil && !s.stateExisted(c) {
			s.t.Errorf("%s read %v of the shards %v, a state that never existed", c.tag, c.delivery.Response.GetResults(), c.shards)
		}
	}
}

// stateExisted reports whether the state that a read returned existed at some time during the read.
func (s *simulation) stateExisted(c *simCall) bool {
	previous := simState{writeCounts: make([]int, len(s.shards))}
	for _, state := range append(slices.Clone(s.txns.states), simState{time: c.endedAt.Add(1)}) {
		if !state.time.Before(c.beganAt) && !previous.time.After(c.endedAt) && c.saw(previous.writeCounts) {
			return true
		}
		previous = state
	}
	return false
}

func (c *simCall) saw(writeCounts []int) bool {
	for i, shard := range c.shards {
		if int(c.result(i).GetNumber()) != writeCounts[shard] {
			return false
		}
	}
	return true
}

func (n simNumber) String() string { return fmt.Sprintf("%d/%x/%d", n.shard, n.client%0xffff, n.seq) }
