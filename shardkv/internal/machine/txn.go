package machine

import (
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// The steps of transactions on several shards. The package comment explains them.

// Limits of the transactions that a group takes part in. Beyond them, new ones are answered BUSY.
const (
	intentsMax       = 16_384
	intentBytesMax   = 64 << 20 // in the store; more from level 3 on, see Machine.intentBytesMax
	decisionsMax     = 65_536
	decisionBytesMax = 4 << 20 // in the store; those of a shard have to fit into one entry when it moves
)

// Intent is what a participant keeps of a transaction from Prepare to Resolve. The keys that it
// names are locked. An Intent is immutable.
type Intent struct {
	Number  TxnNumber // of its Prepare
	Home    TxnNumber
	Verdict Verdict // whether the participant's compares hold
	Time    int64   // the group's time at Prepare; the operations run at that time
	Parts   []TxnPart
	// ResultBytes is the most that the values in the results can have together.
	ResultBytes uint64
	Since       raft.Index // of the Prepare; 0 if the replica was restored since
	lowest      uint64     // of the session at Prepare
	size        int        // in the store
}

// Decision is what the home keeps until all participants have confirmed. A Decision is immutable.
type Decision struct {
	Home         TxnNumber
	Verdict      Verdict
	Participants []TxnNumber
	size         int // in the store
}

// TxnChanges is what a commit has changed in the transactions of a group. If a number is in two
// lists, the later list counts.
type TxnChanges struct {
	Anew      bool        // the group was restored: Prepared and Decided are all that there are
	Resolved  []TxnNumber // Intents that are gone
	Prepared  []*Intent
	Forgotten []TxnNumber // Decisions that are gone, or whose shard is served by another group
	Decided   []*Decision // that this group has to send to the participants
}

// txns are the transactions that a group takes part in.
type txns struct {
	intents   map[TxnNumber]*Intent
	decisions map[TxnNumber]*Decision
	bytes     int // of intents, in the store
	decided   int // bytes of decisions, in the store
	changes   TxnChanges
}

func (t *txns) reset() {
	*t = txns{intents: make(map[TxnNumber]*Intent), decisions: make(map[TxnNumber]*Decision)}
}

// applyTxn carries out a step of a transaction. The answer has the group's moment.
func (m *Machine) applyTxn(b *statestore.Batch, c Command) (a *Answer, err error) {
	if m.state.Level < protocol.Level2 {
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d has not got the feature level for transactions on several shards", m.group)), nil
	}
	if _, forgets := c.(*Forget); !forgets && m.state.Unsettled(m.floor) {
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d was recovered and has not compared its shards with the shard table yet", m.group)), nil
	}
	switch c := c.(type) {
	case *Prepare:
		m.raiseMoment(c.Moment)
		a, err = m.prepare(b, c)
	case *Decide:
		m.raiseMoment(c.Moment)
		a, err = m.decide(b, c)
	case *Resolve:
		m.raiseMoment(c.Moment)
		a, err = m.resolve(b, c)
	case *AskVerdict:
		m.raiseMoment(c.Moment)
		a, err = m.verdict(b, c.Home)
	case *Forget:
		m.raiseMoment(c.Moment)
		a = new(Answer)
		for _, home := range c.Homes {
			m.forget(b, home)
		}
	}
	if a != nil {
		a.Moment = m.state.Moment
	}
	return a, err
}

// raiseMoment raises the group's moment to that of another group from which something has followed.
func (m *Machine) raiseMoment(moment int64) {
	if m.state.Level >= protocol.Level2 {
		m.state.Moment = max(m.state.Moment, moment)
	}
}

// beginStep checks whether a group can carry out a new step. If it returns an answer, that is the
// recorded one, or a refusal.
func (m *Machine) beginStep(b *statestore.Batch, at TxnNumber, lowest uint64, parts []TxnPart, programs []ProgramAnswer) (partsRun, *Answer, error) {
	p := partsRun{m: m, b: b, parts: parts}
	lead, refused := m.serving(at.Shard)
	if refused != nil {
		return p, refused, nil
	}
	p.number = number{shard: lead, id: at.ID, seq: at.Seq, lowest: min(lowest, at.Seq)}
	if lead.sessions.answered(Session{ID: at.ID, Seq: at.Seq}) { // whatever has become of the other shards
		_, a, err := m.open(b, p.number)
		return p, decided(a), err
	}
	if why := unfit(at, parts, programs); why != "" {
		return p, Refuse(CodeInvalid, why), nil
	}
	refused = p.find()
	if refused != nil {
		return p, refused, nil
	}
	for i, sh := range p.shards {
		if sh.meetsLock(parts[i].Compares, parts[i].Ops, parts[i].Otherwise) {
			return p, refuseLocked(sh), nil
		}
		if m.ahead() && m.expiresAhead(parts[i].Ops, parts[i].Otherwise) {
			return p, refuseAhead(), nil
		}
	}
	return p, nil, nil
}

// unfit says why a step cannot have these parts, "" if it can.
func unfit(at TxnNumber, parts []TxnPart, programs []ProgramAnswer) string {
	if at.Seq == 0 || len(parts) == 0 || parts[len(parts)-1].Shard != at.Shard {
		return "a step of a transaction needs a number in the last of its shards"
	}
	for i := range parts {
		p := &parts[i]
		if i > 0 && parts[i-1].Shard >= p.Shard {
			return "the parts of a transaction must be in the order of their shards"
		}
		answers := func(a ProgramAnswer) bool { return a.Shard == p.Shard }
		if len(p.Compares)+len(p.Ops)+len(p.Otherwise) == 0 && !slices.ContainsFunc(programs, answers) {
			return fmt.Sprintf("the transaction has no keys in shard %d", p.Shard)
		}
		for _, ops := range [...][]Op{p.Ops, p.Otherwise} {
			for j := range ops {
				if ops[j].HasSpan() {
					return "a transaction on several shards cannot scan or clear"
				}
			}
		}
	}
	return ""
}

// intentBytesMax leaves room for other transactions beside a large one.
func (m *Machine) intentBytesMax() int {
	if m.state.Level < protocol.Level3 {
		return intentBytesMax
	}
	return 2 * limits.CommandBytesMax
}

func (m *Machine) prepare(b *statestore.Batch, c *Prepare) (*Answer, error) {
	at := TxnNumber{Shard: c.Shard, ID: c.Session.ID, Seq: c.Session.Seq}
	if in := m.txns.intents[at]; in != nil {
		return &Answer{Verdict: in.Verdict, ResultBytes: in.ResultBytes}, nil
	}
	p, a, err := m.beginStep(b, at, c.Session.Lowest, c.Parts, nil)
	if a != nil || err != nil {
		return a, err
	}
	if len(m.txns.intents) >= intentsMax || m.txns.bytes >= m.intentBytesMax() {
		return Refuse(CodeBusy, "too many transactions of the group are waiting for other groups"), nil
	}
	verdict, why, err := p.compare()
	resultBytes := 0
	for _, branch := range [...]Verdict{VerdictCompared, VerdictNotCompared} {
		if why == "" && err == nil {
			var n int
			n, why, err = p.overspent(branch) // locked keys do not change, so this holds at Resolve
			resultBytes = max(resultBytes, n)
		}
	}
	if why != "" || err != nil {
		return Refuse(CodeInvalid, why), err
	}
	s, a, err := m.open(b, p.number)
	if s == nil {
		return a, err
	}
	for i, sh := range p.shards {
		if err := m.removeNamedExpired(b, sh, &c.Parts[i]); err != nil {
			return nil, err
		}
	}
	s.pins++
	in := &Intent{Number: at, Home: c.Home, Verdict: verdict, Time: m.state.Time, Parts: c.Parts, ResultBytes: uint64(resultBytes), Since: m.tracker.index, lowest: p.number.lowest}
	m.keep(b, in, c.encoded)
	a = m.scratch.newAnswer(0)
	a.Verdict, a.ResultBytes = verdict, in.ResultBytes
	return a, nil
}

// abandoned is recorded for a number whose transaction was given up. The client may try again under
// new numbers.
const abandoned = "the transaction was aborted"

// decided adds the verdict to the answer of a step that came before.
func decided(a *Answer) *Answer {
	switch {
	case a == nil || !a.Replayed:
	case a.Refused == CodeOK:
		a.Verdict = verdictOf(a.Compared)
	case a.Message == abandoned:
		return &Answer{Verdict: VerdictAborted, Replayed: true}
	default:
		a.Verdict = VerdictAborted
	}
	return a
}

func verdictOf(compared bool) Verdict {
	if compared {
		return VerdictCompared
	}
	return VerdictNotCompared
}

func (m *Machine) decide(b *statestore.Batch, c *Decide) (*Answer, error) {
	at := TxnNumber{Shard: c.Shard, ID: c.Session.ID, Seq: c.Session.Seq}
	p, a, err := m.beginStep(b, at, c.Session.Lowest, c.Parts, c.Programs)
	if a != nil || err != nil {
		return a, err
	}
	if len(c.Participants) > 0 && (len(m.txns.decisions) >= decisionsMax || m.txns.decided >= decisionBytesMax) {
		return Refuse(CodeBusy, "too many transactions of the group have not reached other groups yet"), nil
	}
	s, a, err := m.open(b, p.number)
	if s == nil {
		return a, err
	}
	verdict, why, err := p.compare()
	if c.Verdict != VerdictCompared {
		verdict = VerdictNotCompared
	}
	s.pins++ // no session may end to make room for programs
	defer func() {
		closeUnused([]number{p.number}, []*sessionState{s})
		m.noteEnd(p.number.shard)
	}()
	numbers, opened, refused, failed := m.openPrograms(b, c.Programs, verdict, p.number)
	switch {
	case refused == nil:
	case refused.Refused == CodeBusy && !refused.Split && failed == nil:
		return refused, nil // there may be room later
	default:
		verdict = VerdictNotCompared
	}
	err = errors.Join(err, failed)
	if why == "" && err == nil {
		_, why, err = p.overspent(verdict)
	}
	if err != nil {
		return nil, err
	}
	if why != "" { // once refused, the number must never take effect
		closeUnused(numbers, opened)
		a := Refuse(CodeInvalid, why)
		a.Verdict = VerdictAborted
		return a, m.record(b, s, p.number, closed(why))
	}
	a, err = p.run(verdict, m.state.Time)
	if err != nil {
		return nil, err
	}
	if err := m.recordAll(b, c.Programs, numbers, opened); err != nil {
		return nil, err
	}
	if len(c.Participants) > 0 {
		x := &Decision{Home: at, Verdict: verdict, Participants: c.Participants}
		m.storeDecision(b, x)
		m.txns.changes.Decided = append(m.txns.changes.Decided, x)
	}
	return a, m.record(b, s, p.number, a)
}

// resolve runs or drops what a participant has kept. The answer is recorded under the number of the
// Prepare. If that has not come yet, it is refused when it comes.
func (m *Machine) resolve(b *statestore.Batch, c *Resolve) (*Answer, error) {
	if c.Verdict < VerdictAborted || c.Verdict > VerdictNotCompared {
		return Refuse(CodeInvalid, "a transaction cannot be resolved before it is decided"), nil
	}
	in := m.txns.intents[c.Number]
	if in == nil {
		return m.resolved(b, c)
	}
	if c.Verdict == VerdictAborted {
		if err := m.unlock(b, in); err != nil {
			return nil, err
		}
		return &Answer{Verdict: VerdictAborted}, m.recordResolved(b, in, closed(abandoned))
	}
	p := partsRun{m: m, b: b, parts: in.Parts}
	if refused := p.find(); refused != nil {
		return refused, nil // cannot be: a group serves shards as long as their keys are locked
	}
	a, err := p.run(c.Verdict, in.Time)
	if err != nil {
		return nil, err
	}
	if err := m.unlock(b, in); err != nil {
		return nil, err
	}
	return a, m.recordResolved(b, in, a)
}

// recordResolved records the answer, unless the client does not wait for it any more.
func (m *Machine) recordResolved(b *statestore.Batch, in *Intent, a *Answer) error {
	if !in.has(in.Number.Shard) {
		return nil // the shard was lost, and its sessions with it
	}
	lead := m.shards[in.Number.Shard]
	s := lead.sessions.get(in.Number.ID)
	lead.sessions.unpin(in.Number.ID, s)
	m.noteEnd(lead)
	if lead.sessions.answered(Session{ID: in.Number.ID, Seq: in.Number.Seq}) {
		return nil
	}
	return m.record(b, s, number{shard: lead, id: in.Number.ID, seq: in.Number.Seq, lowest: in.lowest}, a)
}

// resolved answers a Resolve for which there is no intent: a repeated one, or one that has overtaken
// its Prepare. The verdict is VerdictNone if it is no longer known what became of the number.
func (m *Machine) resolved(b *statestore.Batch, c *Resolve) (*Answer, error) {
	lead, refused := m.serving(c.Number.Shard)
	if refused != nil {
		return refused, nil
	}
	if s := lead.sessions.get(c.Number.ID); c.Verdict != VerdictAborted {
		if s == nil {
			return new(Answer), nil // the session has ended, or the group was recovered from an earlier state
		}
		if _, known := s.find(c.Number.Seq); !known {
			return new(Answer), nil // the client has acknowledged the answer
		}
	}
	return m.closeStep(b, lead, c.Number)
}

// closeStep returns the verdict that is recorded under a number. If there is none, it closes the
// number, and the verdict is that the transaction is aborted.
func (m *Machine) closeStep(b *statestore.Batch, sh *Shard, at TxnNumber) (*Answer, error) {
	n := number{shard: sh, id: at.ID, seq: at.Seq}
	s, a, err := m.open(b, n)
	switch {
	case err != nil:
		return nil, err
	case s != nil:
	case a.Replayed:
		a = decided(a)
		if a.Verdict == VerdictAborted {
			a = &Answer{Verdict: VerdictAborted}
		}
		return a, nil
	case a.Refused == CodeInvalid, at.ID.Birth < sh.Ended && sh.sessions.get(at.ID) == nil:
		return &Answer{Verdict: VerdictAborted}, nil // no step with this number is accepted any more
	case a.Refused == CodeSessionExpired: // born too far ahead for this group, but not for others
		if s, err = m.openNew(b, sh, at.ID); err != nil {
			return nil, err
		}
	default:
		// There is no room for answers. A number that is not closed may keep keys locked in other
		// groups, so a session that exists may have some more answers of this kind.
		s = sh.sessions.get(at.ID)
		if s == nil {
			m.endedThrough(sh, at.ID.Birth) // the session is unknown here, and stays so
			return &Answer{Verdict: VerdictAborted}, nil
		}
		if len(s.answers()) >= 2*sessionAnswersMax {
			return a, nil
		}
	}
	return &Answer{Verdict: VerdictAborted}, m.record(b, s, n, closed(abandoned))
}

// verdict is what the home has decided. If it has not decided, the transaction is aborted for good.
func (m *Machine) verdict(b *statestore.Batch, home TxnNumber) (*Answer, error) {
	sh, refused := m.serving(home.Shard)
	if refused != nil {
		return refused, nil
	}
	if d := m.txns.decisions[home]; d != nil {
		return &Answer{Verdict: d.Verdict}, nil
	}
	a, err := m.closeStep(b, sh, home)
	if err != nil || a.Refused != CodeOK {
		return a, err
	}
	return &Answer{Verdict: a.Verdict}, nil
}
