package repair

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

var (
	start   = time.Unix(1000, 0)
	errDown = errors.New("its node is down")
)

// member describes what a replica answers. In a list of members, the first one leads, and the last one needs the copy.
type member struct {
	// digest stands for the records that the replica can read. It is 0 if these say nothing about the compared range.
	digest uint64
	status PieceStatus
	err    error

	isMarked, isDamaged, isLearner, isTrusted bool
}

var (
	right      = member{digest: 1}
	wrong      = member{digest: 2}
	unreadable = member{status: PieceUnreadable, isDamaged: true}
	pending    = member{status: PiecePending}
	down       = member{err: errDown}
	lagging    = member{err: ErrLags}
	halted     = member{err: ErrHalted}
	behind     = member{err: ErrBehindLog}
)

// marked returns the member with the "unconfirmed" mark.
func (m member) marked() member {
	m.isMarked = true
	return m
}

// damaged returns the member with damage outside the compared range.
func (m member) damaged() member {
	m.isDamaged = true
	return m
}

// partly returns the member with damage in the compared range, around which it can read.
func (m member) partly() member {
	m.status = PieceUnreadable
	return m.damaged()
}

func (m member) learner() member {
	m.isLearner = true
	return m
}

func (m member) trusted() member {
	m.isTrusted = true
	return m
}

func memberAt(i int) raft.Member {
	return raft.Member{Replica: raft.ReplicaID(i + 1), Node: raft.NodeID(i + 1)}
}

func (m member) source(i int) *Source {
	return &Source{Member: memberAt(i), Err: m.err, Unconfirmed: m.isMarked}
}

func (m member) piece() Piece {
	return Piece{Status: m.status, Digest: m.digest, Damaged: m.isDamaged, Unconfirmed: m.isMarked}
}

// agreement returns the result of the member's CrossCheck with a piece.
func (m member) agreement(piece Piece) Agreement {
	switch {
	case m.digest == 0:
		return Abstains
	case m.digest != piece.Digest:
		return Contradicts
	case m.status == PieceUnreadable:
		return Abstains
	}
	return Confirms
}

func readingsOf(members ...member) (readings Readings) {
	for i, m := range members {
		readings = append(readings, &Reading{Source: m.source(i), IsVoter: !m.isLearner, IsLocal: i == 0, IsTrusted: m.isTrusted, Piece: m.piece()})
	}
	return readings
}

// groupOf returns what the first member knows about the group.
func groupOf(members ...member) Group {
	g := Group{Status: raft.Status{Replica: 1, Term: 1}, IsUnconfirmed: members[0].isMarked, Alive: make(map[raft.NodeID]bool)}
	for i, m := range members {
		p := raft.ProgressStatus{Member: memberAt(i), State: raft.Replicate, Match: 1}
		switch {
		case m.err == ErrBehindLog:
			p.State = raft.Snapshot
		case m.err == ErrHalted:
			p.Damage = raft.Halted
		case m.isDamaged:
			p.Damage = raft.Unreadable
		}
		if i == 0 {
			g.Damage = p.Damage
		} else {
			g.Status.Progress = append(g.Status.Progress, p)
		}
		if m.isLearner {
			g.Status.Membership.Learners = append(g.Status.Membership.Learners, p.Member)
		} else {
			g.Status.Membership.Voters = append(g.Status.Membership.Voters, p.Member)
		}
		g.Alive[p.Member.Node] = m.err != errDown
	}
	return g
}

// compare returns the comparison of all keys of the members.
func compare(members ...member) Comparison {
	readings := readingsOf(members...)
	damaged, reference := readings.ToCrossCheck()
	for _, a := range damaged {
		if members[a.Member.Replica-1].agreement(reference.Piece) == Contradicts {
			a.Contradicted = reference
		}
	}
	verdicts, reference := readings.Judge()
	c := Comparison{Readings: readings, Verdicts: verdicts}
	if reference == nil {
		c.Err = members[0].err
	}
	return c
}

// findings lists the findings of a comparison.
func findings(members ...member) string {
	names := map[Finding]string{NotChecked: "unchecked", Equal: "equal", Unreadable: "unreadable", Different: "different", Disputed: "disputed"}
	var words []string
	for _, v := range compare(members...).Verdicts {
		words = append(words, names[v.Finding])
	}
	return strings.Join(words, " ")
}

// markAfterComparing says what a comparison of all keys does to the mark of the first member.
func markAfterComparing(members ...member) string {
	c := compare(members...)
	outcome := c.Readings.Outcome(c.Readings[0], c.Verdicts[0].Finding, statestore.KeyRange{})
	if outcome.Unanimous && new(Confirmation).Extend(outcome.Lo, outcome.Hi) {
		return "cleared"
	}
	return "kept"
}

// describe names an action, and how long it was delayed.
func describe(action Action, now time.Time) string {
	names := map[Action]string{
		Refuse: "refused", Wait: "waiting", CompareNext: "comparing",
		Copy: "confirmed", CopyUnconfirmed: "unconfirmed", CopyUnmarked: "unmarked",
	}
	if now.After(start) {
		return fmt.Sprintf("%s after %v", names[action], now.Sub(start).Truncate(offerPause))
	}
	return names[action]
}

// stepsMax ends a test in which a rule never comes to a decision.
const stepsMax = 1000

// snapshot says what becomes of a snapshot from the first member to the last.
func snapshot(members ...member) string {
	var offers Offers
	receiver, now := memberAt(len(members)-1), start
	for range stepsMax {
		offer, plan := offers.Next(now, groupOf(members...), receiver)
		action := plan.Action
		switch action {
		case Refuse, Wait:
		case CompareNext:
			c := compare(members...)
			for i, a := range c.Readings {
				members[i].isMarked = members[i].isMarked && !c.Readings.Outcome(a, Equal, plan.Keys).Unanimous
			}
			action = offer.Compared(now, c)
		default:
			members[0].isMarked = members[0].isMarked || action == CopyUnconfirmed
			err := send(&now, plan, members)
			if err == nil {
				return describe(action, now)
			}
			action = offer.Ended(now, err)
		}
		switch action {
		case Refuse:
			return describe(action, now)
		case Wait:
			now, _ = offers.NextAttempt(receiver.Replica)
		}
	}
	return "undecided"
}

// send streams the state of the first member past the witnesses of a plan. Each state is one record, whose value is the
// member's digest.
func send(now *time.Time, plan Plan, members []member) error {
	if len(plan.Witnesses) == 0 {
		return nil
	}
	if err := members[0].err; err != nil {
		return &NoWitnessError{Since: *now, CheckpointErr: err}
	}
	stateOf := func(m member) []Record { return []Record{{Key: key("k"), Value: fmt.Append(nil, m.digest)}} }
	testimonies, err := scanAll(now, plan, func(witness int, _ []byte) (Piece, error) {
		m := members[plan.Witnesses[witness].Replica-1]
		piece := m.piece()
		if m.status == PieceRead {
			piece.Digest, piece.Bytes = sumOf(stateOf(m))
		}
		return piece, m.err
	})
	if err != nil {
		return err
	}
	return admitAll(testimonies, stateOf(members[0]))
}

// patch says what becomes of a patch of the last member.
func patch(members ...member) string {
	var schedule Schedule
	schedule.Damaged(start)
	for step := range stepsMax {
		now := start.Add(time.Duration(step) * 100 * time.Millisecond)
		if !schedule.PatchIsDue(now, Condition{Damage: raft.Unreadable, KnowsLeader: true}) {
			continue
		}
		action, gap := patchOnce(schedule.BeginPatch(now), members)
		switch {
		case gap != nil && len(AppendLost(nil, gap)) > 0:
			return "lost"
		case gap != nil:
			return gap.Error()
		case action != Wait:
			return describe(action, now)
		}
		schedule.EndPatch(now, 0, ErrAwaitsWitness)
	}
	return "undecided"
}

func patchOnce(attempt Attempt, members []member) (Action, *GapError) {
	last := len(members) - 1
	p := Patch{Receiver: members[last].source(last), WaitsForWitness: attempt.WaitsForWitness}
	for i, m := range members[:last] {
		p.Others = append(p.Others, m.source(i))
	}
	search := NewPieceSearch(statestore.KeyRange{})
	for i, supplier := range p.Others {
		piece := members[i].piece()
		if !search.Step(supplier, piece) {
			continue
		}
		check, action := NewPieceCheck(p, supplier, piece), CompareNext
		for action == CompareNext {
			action = check.Step(members[check.Next().Member.Replica-1].agreement(piece))
		}
		return action, nil
	}
	return Refuse, search.Gap()
}

// span returns the range [lo, hi). An empty bound means no bound.
func span(lo, hi string) statestore.KeyRange { return statestore.KeyRange{Lo: key(lo), Hi: key(hi)} }

// key returns nil for an empty string.
func key(s string) []byte {
	if s == "" {
		return nil
	}
	return []byte(s)
}
