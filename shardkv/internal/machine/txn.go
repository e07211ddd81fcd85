package machine

import (
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// This file applies the steps of transactions on several shards. One group, the home, decides such a transaction. The
// other groups are participants: they lock their keys at Prepare, and apply the decision at Resolve.

// Limits of the transactions that a group takes part in. Beyond them, new ones are answered BUSY.
const (
	intentsMax = 16_384
	// intentBytesMax limits the stored size of all intents below level 3; see Machine.intentBytesMax.
	intentBytesMax = 64 << 20
	decisionsMax   = 65_536
	// decisionBytesMax limits the stored size of all decisions. A shard's decisions must fit into one entry when it
	// moves.
	decisionBytesMax = 4 << 20
)

// Intent is a participant's record of a transaction between Prepare and Resolve. All keys in its parts are locked. An
// Intent is immutable.
type Intent struct {
	// Number identifies the Prepare.
	Number TxnNumber
	// Home identifies the Decide at the home group.
	Home TxnNumber
	// Verdict tells whether the participant's compares hold.
	Verdict Verdict
	// IsShared is true if its locks are marks; see txn_shared.go.
	IsShared bool
	// Time is the group's time at Prepare. The operations run as of that time.
	Time  int64
	Parts []TxnPart
	// ResultBytes is an upper bound on the total size of the values in the results.
	ResultBytes uint64
	// Failures lists what would fail in the branches that the home may select. It must not select such a branch.
	Failures []Failure
	// PrepareIndex is the log index of the Prepare. It is 0 if the intent was loaded from the store.
	PrepareIndex raft.Index
	// lowest is the Session.Lowest of the Prepare.
	lowest uint64
	// size is the stored size in bytes.
	size int
}

// Answer returns the answer to a repeated Prepare.
func (intent *Intent) Answer() *Answer {
	return &Answer{Verdict: intent.Verdict, ResultBytes: intent.ResultBytes, Failures: intent.Failures}
}

// Decision is the outcome of a transaction. The home group keeps it until all participants have confirmed it. A
// Decision is immutable.
type Decision struct {
	Home         TxnNumber
	Verdict      Verdict
	Participants []TxnNumber
	// Order is 0 unless the transaction is shared. It is then higher than that of all earlier decisions that the home still has.
	Order uint64
	// Turns has an element for each participant of a shared transaction.
	Turns []Turn
	// DecidedAt is the home's moment at the end of the deciding entry. It is not stored, and is 0 if this replica has not
	// applied that entry since its start.
	DecidedAt int64
	// size is the stored size in bytes.
	size int
}

// Answer returns the answer to AskVerdict.
func (decision *Decision) Answer() *Answer {
	return &Answer{Verdict: decision.Verdict, DecidedAt: decision.DecidedAt, Order: decision.Order}
}

// TxnChanges describes how a commit has changed the transactions of a group. A transaction can be in two lists, so the
// lists must be processed in field order.
type TxnChanges struct {
	// Reloaded is true if the state was reloaded. Prepared and Decided are then complete, and replace all earlier state.
	Reloaded bool
	// Resolved lists the intents that were removed.
	Resolved []TxnNumber
	// MarksEndedAt is the index of the last entry that has removed a shared intent, or 0.
	MarksEndedAt raft.Index
	Prepared     []*Intent
	// Forgotten lists the decisions that were removed, or whose shard was handed off.
	Forgotten []TxnNumber
	// Decided lists the decisions that this group must send to the participants.
	Decided []*Decision
}

// txns are the transactions that a group takes part in.
type txns struct {
	intents   map[TxnNumber]*Intent
	decisions map[TxnNumber]*Decision
	// shared has the decisions with an Order, in that order.
	shared []*Decision
	// intentBytes and decisionBytes are the total sizes in the store.
	intentBytes   int
	decisionBytes int
	changes       TxnChanges
	// undated has the decisions of the current entry.
	undated []*Decision
}

func (t *txns) reset() {
	*t = txns{intents: make(map[TxnNumber]*Intent), decisions: make(map[TxnNumber]*Decision)}
}

// applyTxn carries out a step of a transaction. The answer carries the group's hybrid logical clock.
func (m *Machine) applyTxn(b *statestore.Batch, c Command) (a *Answer, err error) {
	if m.state.Level < protocol.Level2 {
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d has not got the feature level for transactions on several shards", m.group)), nil
	}
	if _, isForget := c.(*Forget); !isForget && m.state.Unsettled(m.floor) {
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
		a, err = m.askVerdict(b, c.Home)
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

// raiseMoment advances the group's hybrid logical clock to at least moment.
func (m *Machine) raiseMoment(moment int64) {
	if m.state.Level >= protocol.Level2 {
		m.state.Moment = max(m.state.Moment, moment)
	}
}

// beginStep checks whether the group can apply a new step. If so, the answer that it returns is nil. Otherwise the
// answer is a refusal, or the recorded answer of an earlier attempt.
func (m *Machine) beginStep(p partsRun, step TxnNumber, lowest uint64, programs []ProgramAnswer) (partsRun, *Answer, error) {
	b, parts := p.b, p.parts
	answerShard, refusal := m.servedShard(step.Shard)
	if refusal != nil {
		return p, refusal, nil
	}
	p.number = writeNumber{shard: answerShard, id: step.ID, seq: step.Seq, lowest: min(lowest, step.Seq)}
	if answerShard.sessions.wasAnswered(Session{ID: step.ID, Seq: step.Seq}) {
		// A retry gets its recorded answer even if the step's other shards have moved.
		_, a, err := m.openSession(b, p.number)
		return p, withVerdict(a), err
	}
	if problem := p.validate(step, programs); problem != "" {
		return p, Refuse(CodeInvalid, problem), nil
	}
	refusal = p.findShards()
	if refusal != nil {
		return p, refusal, nil
	}
	for i, sh := range p.shards {
		// A part without keys only records the answer of a program, which may use sound shards alone.
		if sh.Quarantined && parts[i].hasKeys() {
			return p, RefuseQuarantined(sh.ID), nil
		}
		if p.isBlocked(sh, &parts[i]) {
			return p, refuseLocked(sh), nil
		}
		if m.isTimeAhead() && m.wouldExpireEarly(parts[i].Ops, parts[i].Otherwise) {
			return p, refuseTimeAhead(), nil
		}
	}
	return p, nil, nil
}

func (p *partsRun) isBlocked(sh *Shard, part *TxnPart) bool {
	if p.isShared {
		return sh.blocksMarks(part)
	}
	return sh.touchesLockedKey(part.Compares, part.Ops, part.Otherwise)
}

// validate returns an error message if the parts are not valid for a step, and "" otherwise.
func (p *partsRun) validate(step TxnNumber, programs []ProgramAnswer) string {
	parts, mayBeEmpty := p.parts, p.isShared
	if step.Seq == 0 || len(parts) == 0 || parts[len(parts)-1].Shard != step.Shard {
		return "a step of a transaction needs a number in the last of its shards"
	}
	for i := range parts {
		p := &parts[i]
		if i > 0 && parts[i-1].Shard >= p.Shard {
			return "the parts of a transaction must be in the order of their shards"
		}
		answeredInShard := func(a ProgramAnswer) bool { return a.Shard == p.Shard }
		if !p.hasKeys() && !mayBeEmpty && !slices.ContainsFunc(programs, answeredInShard) {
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

// intentBytesMax returns the limit on the stored size of all intents. From level 3 on, the limit has room for a command
// of the maximum size, and for other transactions besides.
func (m *Machine) intentBytesMax() int {
	if m.state.Level < protocol.Level3 {
		return intentBytesMax
	}
	return 2 * limits.CommandBytesMax
}

func (m *Machine) prepare(b *statestore.Batch, c *Prepare) (*Answer, error) {
	step := TxnNumber{Shard: c.Shard, ID: c.Session.ID, Seq: c.Session.Seq}
	if intent := m.txns.intents[step]; intent != nil {
		return intent.Answer(), nil
	}
	if c.IsShared {
		if refusal := refuseShared(m, c.Home.Shard, c.Parts); refusal != nil {
			return refusal, nil
		}
	}
	p, a, err := m.beginStep(partsRun{m: m, b: b, parts: c.Parts, isShared: c.IsShared}, step, c.Session.Lowest, nil)
	if a != nil || err != nil {
		return a, err
	}
	if len(m.txns.intents) >= intentsMax || m.txns.intentBytes >= m.intentBytesMax() {
		return Refuse(CodeBusy, "too many transactions of the group are waiting for other groups"), nil
	}
	verdict, overLimit, err := p.compare()
	resultBytes := 0
	for _, branch := range [...]Verdict{VerdictComparesHold, VerdictCompareFailed} {
		if overLimit == "" && err == nil {
			var n int
			// Locked keys do not change, so the estimate is still valid at Resolve.
			n, overLimit, err = p.checkBudget(branch)
			resultBytes = max(resultBytes, n)
		}
	}
	if overLimit != "" || err != nil {
		return Refuse(CodeInvalid, overLimit), err
	}
	failures, err := p.tryPossibleBranches(verdict)
	if err != nil {
		return nil, err
	}
	s, a, err := m.openSession(b, p.number)
	if s == nil {
		return a, err
	}
	for i, sh := range p.shards {
		if err := m.removeExpiredOfPart(b, sh, &c.Parts[i]); err != nil {
			return nil, err
		}
	}
	s.pins++
	parts, encodedParts := m.loss.partsToStore(m.lastWrites.index, c, verdict)
	intent := &Intent{Number: step, Home: c.Home, Verdict: verdict, IsShared: c.IsShared, Time: m.state.Time, Parts: parts, ResultBytes: uint64(resultBytes), Failures: failures, PrepareIndex: m.tracker.index, lowest: p.number.lowest}
	m.storeIntent(b, intent, encodedParts)
	a = m.scratch.newAnswer(0)
	a.Verdict = verdict
	a.ResultBytes = intent.ResultBytes
	a.Failures = failures
	if c.WantsResults && m.scratch.hasWaiter {
		a.Results = m.forecastResults(b, intent)
	}
	return a, nil
}

// abortedMessage is the message that is recorded for a step of an aborted transaction. The client may retry the
// transaction under new sequence numbers.
const abortedMessage = "the transaction was aborted"

// withVerdict fills in the verdict of a replayed answer.
func withVerdict(a *Answer) *Answer {
	switch {
	case a == nil || !a.Replayed:
	case a.Refused == CodeOK:
		a.Verdict = verdictOf(a.Compared)
	case storedtext.IsAborted(a.Message):
		return &Answer{Verdict: VerdictAborted, Replayed: true}
	default:
		a.Verdict = VerdictAborted
	}
	return a
}

func verdictOf(compared bool) Verdict {
	if compared {
		return VerdictComparesHold
	}
	return VerdictCompareFailed
}

func (m *Machine) decide(b *statestore.Batch, c *Decide) (*Answer, error) {
	step := TxnNumber{Shard: c.Shard, ID: c.Session.ID, Seq: c.Session.Seq}
	isShared := len(c.Groups) > 0
	if isShared {
		if refusal := refuseShared(m, c.Shard, nil); refusal != nil {
			return refusal, nil
		}
		if len(c.Parts) != 1 || c.Parts[0].hasKeys() || len(c.Programs) > 0 {
			return Refuse(CodeInvalid, "the home of a shared transaction has no keys of its own"), nil
		}
	}
	p, a, err := m.beginStep(partsRun{m: m, b: b, parts: c.Parts, isShared: isShared}, step, c.Session.Lowest, c.Programs)
	if a != nil || err != nil {
		return a, err
	}
	if len(c.Participants) > 0 && (len(m.txns.decisions) >= decisionsMax || m.txns.decisionBytes >= decisionBytesMax) {
		return Refuse(CodeBusy, "too many transactions of the group have not reached other groups yet"), nil
	}
	s, a, err := m.openSession(b, p.number)
	if s == nil {
		return a, err
	}
	verdict, overLimit, err := p.compare()
	if c.Verdict != VerdictComparesHold {
		verdict = VerdictCompareFailed
	}
	// Pin the session, so that opening the sessions of the programs cannot evict it.
	s.pins++
	defer func() {
		releaseSessions([]writeNumber{p.number}, []*sessionState{s})
		m.noteEnd(p.number.shard)
	}()
	numbers, programSessions, refusal, openErr := m.openPrograms(b, c.Programs, verdict, p.number)
	switch {
	case refusal == nil:
	case refusal.Refused == CodeBusy && !refusal.MustSplit && openErr == nil:
		// Record nothing, because a retry may find room for the sessions.
		return refusal, nil
	default:
		verdict = VerdictCompareFailed
	}
	if err := errors.Join(err, openErr); err != nil {
		return nil, err
	}
	switch abort, err := p.findObstacle(c, verdict, overLimit); {
	case err != nil:
		return nil, err
	case abort != nil:
		releaseSessions(numbers, programSessions)
		abort.Verdict = VerdictAborted
		return abort, m.recordAnswer(b, s, p.number, abort.closed())
	}
	a, err = p.run(verdict, m.state.Time)
	if err != nil {
		return nil, err
	}
	if err := m.recordAll(b, c.Programs, numbers, programSessions); err != nil {
		return nil, err
	}
	if len(c.Participants) > 0 {
		decision := &Decision{Home: step, Verdict: verdict, Participants: c.Participants}
		if isShared {
			m.txns.takeTurns(decision, c.Groups)
		}
		m.storeDecision(b, decision)
		m.txns.changes.Decided = append(m.txns.changes.Decided, decision)
		m.txns.undated = append(m.txns.undated, decision)
	}
	return a, m.recordAnswer(b, s, p.number, a)
}

// resolve commits or aborts an intent. The answer is recorded under the number of the Prepare. If an abort overtakes
// its Prepare, the Prepare is refused when it arrives.
func (m *Machine) resolve(b *statestore.Batch, c *Resolve) (*Answer, error) {
	if c.Verdict < VerdictAborted || c.Verdict > VerdictCompareFailed {
		return Refuse(CodeInvalid, "a transaction cannot be resolved before it is decided"), nil
	}
	intent := m.txns.intents[c.Number]
	if intent == nil {
		return m.resolveWithoutIntent(b, c)
	}
	if refusal := m.txns.refuseOutOfTurn(intent, c); refusal != nil {
		return refusal, nil
	}
	m.Resolutions.begin(m, b, intent, c)
	defer m.Resolutions.end(b)
	if c.Verdict == VerdictAborted {
		if err := m.unlock(b, intent); err != nil {
			return nil, err
		}
		return &Answer{Verdict: VerdictAborted}, m.recordResolved(b, intent, closedAnswer(abortedMessage))
	}
	p := partsRun{m: m, b: b, parts: intent.Parts}
	if refusal := p.findShards(); refusal != nil {
		// This cannot happen, because a shard with locked keys is not handed off.
		return refusal, nil
	}
	if intent.IsShared {
		if err := removeExpiredMarked(m, b, intent); err != nil {
			return nil, err
		}
	}
	a, err := p.run(c.Verdict, intent.Time)
	if err != nil {
		return nil, err
	}
	if err := m.unlock(b, intent); err != nil {
		return nil, err
	}
	return a, m.recordResolved(b, intent, a)
}

// recordResolved records the answer, unless the client does not wait for it any more.
func (m *Machine) recordResolved(b *statestore.Batch, intent *Intent, a *Answer) error {
	if !intent.hasPartIn(intent.Number.Shard) {
		// The shard was lost, together with its sessions.
		return nil
	}
	answerShard := m.shards[intent.Number.Shard]
	s := answerShard.sessions.get(intent.Number.ID)
	answerShard.sessions.unpin(intent.Number.ID, s)
	m.noteEnd(answerShard)
	if answerShard.sessions.wasAnswered(Session{ID: intent.Number.ID, Seq: intent.Number.Seq}) {
		return nil
	}
	return m.recordAnswer(b, s, writeNumber{shard: answerShard, id: intent.Number.ID, seq: intent.Number.Seq, lowest: intent.lowest}, a)
}

// resolveWithoutIntent handles a Resolve that is a duplicate, or that has overtaken its Prepare. The verdict in the
// answer is VerdictNone if the outcome is no longer known.
func (m *Machine) resolveWithoutIntent(b *statestore.Batch, c *Resolve) (*Answer, error) {
	answerShard, refusal := m.servedShard(c.Number.Shard)
	if refusal != nil {
		return refusal, nil
	}
	if s := answerShard.sessions.get(c.Number.ID); c.Verdict != VerdictAborted {
		if s == nil {
			// The session has ended, or the group was recovered from an earlier state.
			return new(Answer), nil
		}
		if _, known := s.find(c.Number.Seq); !known {
			// The client has acknowledged the answer.
			return new(Answer), nil
		}
	}
	return m.closeStep(b, answerShard, c.Number)
}

// closeStep returns the verdict that is recorded under a number. If there is none, it closes the
// number, and the verdict is that the transaction is aborted.
func (m *Machine) closeStep(b *statestore.Batch, sh *Shard, step TxnNumber) (*Answer, error) {
	n := writeNumber{shard: sh, id: step.ID, seq: step.Seq}
	s, a, err := m.openSession(b, n)
	switch {
	case err != nil:
		return nil, err
	case s != nil:
	case a.Replayed:
		a = withVerdict(a)
		if a.Verdict == VerdictAborted {
			a = &Answer{Verdict: VerdictAborted}
		}
		return a, nil
	case a.Refused == CodeInvalid, step.ID.Birth < sh.Ended && sh.sessions.get(step.ID) == nil:
		// No step with this number can be accepted any more.
		return &Answer{Verdict: VerdictAborted}, nil
	case a.Refused == CodeSessionExpired:
		// The session's birth is too far in the future for this group, but other groups may have accepted it.
		s, err = m.openNewSession(b, sh, step.ID)
		if err != nil {
			return nil, err
		}
	default:
		// A session limit is reached. Leaving the number open could keep keys locked in other groups, so an existing
		// session may exceed its limit to close it.
		s = sh.sessions.get(step.ID)
		if s == nil {
			// The shard does not know the session. Make sure that the shard never accepts this session.
			m.markEndedThrough(sh, step.ID.Birth)
			return &Answer{Verdict: VerdictAborted}, nil
		}
		if len(s.answers()) >= 2*sessionAnswersMax {
			return a, nil
		}
	}
	return &Answer{Verdict: VerdictAborted}, m.recordAnswer(b, s, n, closedAnswer(abortedMessage))
}

// askVerdict returns the home group's decision. If there is none yet, it aborts the transaction permanently.
func (m *Machine) askVerdict(b *statestore.Batch, home TxnNumber) (*Answer, error) {
	sh, refusal := m.servedShard(home.Shard)
	if refusal != nil {
		return refusal, nil
	}
	if d := m.txns.decisions[home]; d != nil {
		return d.Answer(), nil
	}
	a, err := m.closeStep(b, sh, home)
	if err != nil || a.Refused != CodeOK {
		return a, err
	}
	return &Answer{Verdict: a.Verdict}, nil
}
