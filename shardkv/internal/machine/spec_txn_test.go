package machine

import (
	"slices"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// specTxns models the multi-shard transactions in which a group takes part.
type specTxns struct {
	// moment is the group's hybrid logical clock.
	moment    int64
	intents   map[TxnNumber]*specIntent
	decisions map[TxnNumber]Verdict
}

type specIntent struct {
	prepare *Prepare
	verdict Verdict
	time    int64
}

// locks returns the locked keys of a shard.
func (s *spec) locks(shard shardmap.ShardID) map[string]bool {
	locked := make(map[string]bool)
	for _, intent := range s.intents {
		for _, p := range intent.prepare.Parts {
			if p.Shard != shard {
				continue
			}
			for _, c := range p.Compares {
				locked[string(c.Key)] = true
			}
			for _, o := range slices.Concat(p.Ops, p.Otherwise) {
				locked[string(o.Key)] = true
			}
		}
	}
	return locked
}

func (s *spec) touchesLock(p TxnPart) bool {
	for key := range s.locks(p.Shard) {
		for _, c := range p.Compares {
			if string(c.Key) == key {
				return true
			}
		}
		for _, o := range slices.Concat(p.Ops, p.Otherwise) {
			hasSpan := o.Kind == OpScan || o.Kind == OpClear
			namesKey := !hasSpan && string(o.Key) == key
			coversKey := hasSpan && o.Span.containsKey(key)
			if namesKey || coversKey {
				return true
			}
		}
	}
	return false
}

// hasIntent reports whether the shard has an intent whose number belongs to the session.
func (s *spec) hasIntent(shard shardmap.ShardID, id SessionID) bool {
	for n := range s.intents {
		if n.Shard == shard && n.ID == id {
			return true
		}
	}
	return false
}

func (sh *specShard) wasAnswered(write Session) bool {
	session := sh.sessions[write.ID]
	return session != nil && write.Seq != 0 && (write.Seq < session.lowest || session.answers[write.Seq] != nil)
}

func (s *spec) txn(c Command) *Answer {
	if s.level < 2 {
		return Refuse(CodeUnavailable, "")
	}
	if s.intents == nil {
		s.intents, s.decisions = make(map[TxnNumber]*specIntent), make(map[TxnNumber]Verdict)
	}
	switch c := c.(type) {
	case *Prepare:
		s.moment = max(s.moment, c.Moment)
		return s.prepare(c)
	case *Decide:
		s.moment = max(s.moment, c.Moment)
		return s.decide(c)
	case *Resolve:
		s.moment = max(s.moment, c.Moment)
		return s.resolve(c)
	case *AskVerdict:
		s.moment = max(s.moment, c.Moment)
		return s.askVerdict(c.Home)
	case *Forget:
		for _, home := range c.Homes {
			delete(s.decisions, home)
		}
	}
	return new(Answer)
}

// beginStep returns the session of a new transaction step, or the answer if the step is refused or repeated.
func (s *spec) beginStep(number TxnNumber, parts []TxnPart) (*specSession, *Answer) {
	answerShard, refusal := s.shard(number.Shard)
	if refusal != nil {
		return nil, refusal
	}
	if !answerShard.wasAnswered(Session{ID: number.ID, Seq: number.Seq}) {
		for _, p := range parts {
			for _, o := range slices.Concat(p.Ops, p.Otherwise) {
				if o.Kind == OpScan || o.Kind == OpClear {
					return nil, Refuse(CodeInvalid, "")
				}
			}
		}
		for _, p := range parts {
			if _, refusal := s.shard(p.Shard); refusal != nil {
				return nil, refusal
			}
		}
		for _, p := range parts {
			if s.touchesLock(p) {
				return nil, &Answer{Refused: CodeBusy, Locked: true}
			}
			for _, o := range slices.Concat(p.Ops, p.Otherwise) {
				if s.time > s.stamp+1000 && o.ExpireAt > s.stamp && o.ExpireAt <= s.time {
					return nil, Refuse(CodeBusy, "")
				}
			}
		}
	}
	session, recorded, refusal := s.session(answerShard, number.ID, number.Seq)
	switch {
	case refusal != nil:
		return nil, refusal
	case recorded != nil && recorded.Message == abortedMessage:
		return nil, &Answer{Verdict: VerdictAborted, Replayed: true}
	case recorded != nil && recorded.Outcome == OutcomeNotApplied:
		return nil, &Answer{Refused: CodeInvalid, Verdict: VerdictAborted, Replayed: true}
	case recorded != nil:
		replay := *recorded
		replay.Replayed = true
		replay.Verdict = specVerdict(replay.Compared)
		return nil, &replay
	}
	return session, nil
}

func specVerdict(compared bool) Verdict {
	if compared {
		return VerdictComparesHold
	}
	return VerdictCompareFailed
}

func (s *spec) prepare(c *Prepare) *Answer {
	number := TxnNumber{Shard: c.Shard, ID: c.Session.ID, Seq: c.Session.Seq}
	if intent := s.intents[number]; intent != nil {
		return &Answer{Verdict: intent.verdict}
	}
	if _, a := s.beginStep(number, c.Parts); a != nil {
		return a
	}
	compared := true
	// Remove expired keys before locking them, so that no client sees them again.
	for _, p := range c.Parts {
		sh := s.shards[p.Shard]
		for _, key := range p.keys() {
			if r, isStored := sh.keys[key]; isStored && r.Expires != 0 && r.Expires <= s.time {
				sh.remove([]byte(key), EventExpired)
			}
		}
	}
	for _, p := range c.Parts {
		compared = s.compare(s.shards[p.Shard], p.Compares) && compared
	}
	s.intents[number] = &specIntent{prepare: c, verdict: specVerdict(compared), time: s.time}
	return &Answer{Verdict: specVerdict(compared)}
}

// asRecorded returns a copy of a without its verdict. An ordinary write with the same number would get that answer.
func (a *Answer) asRecorded() *Answer {
	answer := *a
	answer.Verdict = VerdictNone
	return &answer
}

// keys returns the keys of a part in the order of their appearance.
func (p *TxnPart) keys() (keys []string) {
	for _, c := range p.Compares {
		keys = append(keys, string(c.Key))
	}
	for _, o := range slices.Concat(p.Ops, p.Otherwise) {
		keys = append(keys, string(o.Key))
	}
	return keys
}

func (s *spec) decide(c *Decide) *Answer {
	number := TxnNumber{Shard: c.Shard, ID: c.Session.ID, Seq: c.Session.Seq}
	session, a := s.beginStep(number, c.Parts)
	if a != nil {
		return a
	}
	compared := c.Verdict == VerdictComparesHold
	for _, p := range c.Parts {
		compared = s.compare(s.shards[p.Shard], p.Compares) && compared
	}
	a = s.runParts(c.Parts, compared)
	session.lowest = max(session.lowest, min(c.Session.Lowest, number.Seq))
	session.answers[number.Seq] = a.asRecorded()
	if len(c.Participants) > 0 {
		s.decisions[number] = a.Verdict
	}
	return a
}

func (s *spec) runParts(parts []TxnPart, compared bool) *Answer {
	a := &Answer{Compared: compared, Verdict: specVerdict(compared)}
	for _, p := range parts {
		ops := p.Ops
		if !compared {
			ops = p.Otherwise
		}
		a.Results = append(a.Results, s.run(s.shards[p.Shard], ops)...)
	}
	return a
}

func (s *spec) resolve(c *Resolve) *Answer {
	if c.Verdict == VerdictNone || c.Verdict > VerdictCompareFailed {
		return Refuse(CodeInvalid, "")
	}
	intent := s.intents[c.Number]
	if intent == nil {
		return s.resolveWithoutIntent(c)
	}
	a := &Answer{Outcome: OutcomeNotApplied, Message: abortedMessage, Verdict: VerdictAborted}
	if c.Verdict != VerdictAborted {
		now := s.time
		s.time = intent.time
		a = s.runParts(intent.prepare.Parts, c.Verdict == VerdictComparesHold)
		s.time = now
	}
	delete(s.intents, c.Number)
	session := s.shards[c.Number.Shard].sessions[c.Number.ID]
	if !s.shards[c.Number.Shard].wasAnswered(intent.prepare.Session) {
		session.lowest = max(session.lowest, min(intent.prepare.Session.Lowest, c.Number.Seq))
		session.answers[c.Number.Seq] = a.asRecorded()
	}
	return &Answer{Compared: a.Compared, Verdict: a.Verdict, Results: a.Results}
}

func (s *spec) resolveWithoutIntent(c *Resolve) *Answer {
	sh, refusal := s.shard(c.Number.Shard)
	if refusal != nil {
		return refusal
	}
	if session := sh.sessions[c.Number.ID]; c.Verdict != VerdictAborted && (session == nil || c.Number.Seq < session.lowest || session.answers[c.Number.Seq] == nil) {
		return new(Answer)
	}
	return s.closeNumber(sh, c.Number)
}

// closeNumber returns the outcome of a number. If the number is unused, it closes the number.
func (s *spec) closeNumber(sh *specShard, number TxnNumber) *Answer {
	session := sh.sessions[number.ID]
	if session == nil && number.ID.Birth < sh.endedBefore {
		return &Answer{Verdict: VerdictAborted}
	}
	if session == nil {
		session = &specSession{answers: make(map[uint64]*Answer)}
		sh.sessions[number.ID] = session
	}
	recorded := session.answers[number.Seq]
	switch {
	case number.Seq < session.lowest, recorded != nil && recorded.Outcome == OutcomeNotApplied:
		return &Answer{Verdict: VerdictAborted}
	case recorded != nil:
		return &Answer{Compared: recorded.Compared, Verdict: specVerdict(recorded.Compared), Results: recorded.Results, Replayed: true}
	}
	session.answers[number.Seq] = &Answer{Outcome: OutcomeNotApplied, Message: abortedMessage}
	return &Answer{Verdict: VerdictAborted}
}

func (s *spec) askVerdict(home TxnNumber) *Answer {
	sh, refusal := s.shard(home.Shard)
	if refusal != nil {
		return refusal
	}
	if v := s.decisions[home]; v != VerdictNone {
		return &Answer{Verdict: v}
	}
	a := s.closeNumber(sh, home)
	return &Answer{Verdict: a.Verdict}
}
