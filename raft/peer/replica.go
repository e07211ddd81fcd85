package peer

import (
	"fmt"
	"math"

	"github.com/flotilla-kv/flotilla/raft"
)

// The core needs a group id. A peer has only one group, so any id will do.
const group raft.GroupID = 1

// termMax and indexMax keep terms and indexes within the ints of the API. No
// real group reaches them.
const (
	termMax  = raft.Term(math.MaxInt64)
	indexMax = raft.Index(math.MaxInt64)
)

// snapshotTicks is the time-out of a snapshot transfer in ticks: one second.
// It doubles after each time-out, at most snapshotDoublingMax times, because the
// network may just be slow.
const (
	snapshotTicks       = 33
	snapshotDoublingMax = 3
)

// replica makes a peer's decisions. It consists of the core, its log, and the
// state to be persisted. It has no lock, no goroutine and no clock.
type replica struct {
	core *raft.Raft
	me   int
	// membership lists all peers. It never changes.
	membership raft.Membership
	log        memoryLog
	// hardState is the term and vote from the core's latest write.
	hardState raft.HardState

	// snapshot is the latest snapshot, whether taken locally or received from a leader. The next turn compacts the log
	// through it. It is replaced, never modified.
	snapshot *snapshot
	// snapshotUnsaved is true if the persister does not have the latest snapshot yet.
	snapshotUnsaved bool
	// installedSnapshots lists the snapshots received from leaders since the last turn.
	installedSnapshots []*snapshot
	// deliveredCommands is the number of commands passed to the applier, including those in snapshots.
	deliveredCommands int

	waiters []*waiter
	// streams is indexed by peer number.
	streams   []stream
	voteRetry voteRetry
}

// snapshot is the state after the log entry at index. commandCount is the number of commands that it includes.
type snapshot struct {
	index        raft.Index
	term         raft.Term
	commandCount int
	data         []byte
	checksum     uint32
}

// voteRetry holds the vote requests of the current campaign. They are repeated at
// each heartbeat interval until the campaign is decided. The core sends them only
// once, so on a bad network an election would otherwise need several campaigns.
type voteRetry struct {
	requests []outgoingRequest
	// age counts the ticks since the requests were first sent.
	age int
	due bool
}

// waiter is a call to Deliver or Snapshot that waits until the effects of all earlier input are saved.
type waiter struct {
	// from is the peer whose answers are collected in the field reply, or 0 for a call to Snapshot.
	from  raft.ReplicaID
	reply DeliverReply
	// done is closed by the loop when the wait is over.
	done chan struct{}
	// saved is true once a turn has begun to save the state that the waiter
	// depends on. The following turn releases the waiter.
	saved bool
}

// stream is the state of snapshot transfers to one follower.
type stream struct {
	inProgress bool
	// lost is true if the call with the snapshot has failed. It is retried as soon as the follower replies to any call.
	lost bool
	// age counts the ticks since the transfer began.
	age int
	// timeouts counts the timeouts since the last successful transfer.
	timeouts int
}

// turn holds the work for one iteration of the loop, which processes the fields in order.
type turn struct {
	requests []outgoingRequest
	save     bool
	state    []byte
	snapshot []byte
	// ack acknowledges the core's write. Its Seq is 0 if there was none.
	ack             raft.WriteAck
	deliveries      []delivery
	releasedWaiters []*waiter
}

// outgoingRequest is a request to a peer.
type outgoingRequest struct {
	to      int
	request Request
}

// openReplica starts a peer from the persister's state and snapshot. The
// argument me is its position in a group of peerCount peers.
func openReplica(peerCount, me int, random func(int) int, state, snapshotData []byte) (*replica, error) {
	if me < 0 || me >= peerCount {
		return nil, fmt.Errorf("its number is out of range")
	}
	rp := &replica{me: me, membership: raft.Membership{Epoch: 1}, streams: make([]stream, peerCount)}
	for i := range peerCount {
		rp.membership.Voters = append(rp.membership.Voters, raft.Member{Replica: idOf(i), Node: raft.NodeID(i + 1)})
	}
	if err := rp.restore(peerCount, state, snapshotData); err != nil {
		return nil, err
	}
	core, err := raft.New(raft.Config{
		Group: group, Replica: idOf(me),
		Log: &rp.log, HardState: rp.hardState,
		Applied: rp.log.base, AppliedTerm: rp.log.baseTerm, Membership: rp.membership,
		Rand: random,
		Options: raft.Options{
			HeartbeatTicks: heartbeatTicks, ElectionTicks: electionTicks, QuorumTicks: quorumTicks,
			MaxInflightMessages: inflightMessagesMax,
		},
	})
	rp.core = core
	return rp, err
}

// idOf returns a peer's ReplicaID in the core. peerOf is the inverse.
func idOf(peer int) raft.ReplicaID { return raft.ReplicaID(peer + 1) }

func peerOf(id raft.ReplicaID) int { return int(id) - 1 }

// restore loads the persister's content: nothing, or a state and the snapshot
// that belongs to it.
func (rp *replica) restore(peerCount int, state, snapshotData []byte) error {
	rp.snapshot = &snapshot{data: snapshotData, checksum: checksum(snapshotData)}
	if len(state) == 0 {
		if len(snapshotData) > 0 {
			return fmt.Errorf("%w: there is a snapshot of %d bytes but no state", errState, len(snapshotData))
		}
		return nil
	}
	header, entries, err := decodeState(state)
	switch {
	case err != nil:
		return err
	case header.peerCount != peerCount || header.me != rp.me:
		return fmt.Errorf("%w: it belongs to peer %d of %d", errState, header.me, header.peerCount)
	case header.snapshotSum != rp.snapshot.checksum:
		return fmt.Errorf("%w: it does not belong to the snapshot of %d bytes", errState, len(snapshotData))
	case header.hardState.Term > termMax || header.hardState.Vote > idOf(peerCount-1):
		return fmt.Errorf("%w: it has a vote in term %d for peer %d", errState, header.hardState.Term, peerOf(header.hardState.Vote))
	}
	rp.log.reset(header.base, header.baseTerm, header.commandCount)
	rp.log.replace(entries)
	rp.hardState = header.hardState
	rp.deliveredCommands = header.commandCount
	rp.snapshot.index = header.base
	rp.snapshot.term = header.baseTerm
	rp.snapshot.commandCount = header.commandCount
	return nil
}

// start appends a command at the leader and returns its number.
func (rp *replica) start(command []byte) (int, bool) {
	i, term, err := rp.core.Propose(command)
	if err != nil {
		return -1, false
	}
	// Compute the command's number. rp.log has only the entries that the core has
	// handed out to be saved. The entries after them are this leader's own,
	// because a leader accepts none from others. They are all commands, except for
	// one no-op if the term has just started (Raft section 8).
	last := rp.log.LastIndex()
	n := rp.log.commandsThrough(last) + int(i-last)
	if rp.log.lastTerm() != term {
		n--
	}
	return n, true
}

// compact accepts a snapshot from the state machine, taken after the given
// command. The next turn compacts the log. The result is false if the snapshot is
// not newer than the last one, or if the command was not delivered yet.
func (rp *replica) compact(commandIndex int, data []byte) bool {
	if commandIndex <= rp.snapshot.commandCount || commandIndex > rp.deliveredCommands {
		return false
	}
	i, ok := rp.log.indexOf(commandIndex)
	if !ok {
		return false
	}
	term, err := rp.log.Term(i)
	if err != nil {
		return false
	}
	rp.snapshot = &snapshot{index: i, term: term, commandCount: commandIndex, data: data, checksum: checksum(data)}
	rp.snapshotUnsaved = true
	return true
}

// tick advances the time by one tick.
func (rp *replica) tick() {
	rp.core.Tick()
	rp.voteRetry.age++
	rp.voteRetry.due = rp.voteRetry.age%heartbeatTicks == 0 && len(rp.voteRetry.requests) > 0
	for i := range rp.streams {
		s := &rp.streams[i]
		s.age++
		if s.inProgress && s.age >= snapshotTicks<<min(s.timeouts, snapshotDoublingMax) {
			s.timeouts++
			rp.endStream(i, 0, false /* ok */)
		}
	}
}

// addWaiter adds a waiter for the next turn; see waiter.from for the argument.
func (rp *replica) addWaiter(from raft.ReplicaID) *waiter {
	w := &waiter{from: from, done: make(chan struct{})}
	rp.waiters = append(rp.waiters, w)
	return w
}

// isValidCall checks the sender, the receiver and the number of requests of a
// call. It does not check the requests themselves.
func (rp *replica) isValidCall(args *DeliverArgs) bool {
	return args != nil && args.To == rp.me && args.From != rp.me &&
		args.From >= 0 && args.From < len(rp.streams) && len(args.Requests) <= queuedRequestsMax
}

// deliver passes another peer's requests to the core. Requests that the core
// refuses are dropped, because a correct peer does not send them.
func (rp *replica) deliver(args *DeliverArgs) *waiter {
	w := rp.addWaiter(idOf(args.From))
	for i := range args.Requests {
		r := &args.Requests[i]
		if r.InstallSnapshot != nil && r.RequestVote == nil && r.AppendEntries == nil {
			w.reply.Installed = rp.install(w.from, raft.Term(r.Term), r.InstallSnapshot)
			continue
		}
		if r.InstallSnapshot == nil && (r.RequestVote == nil) != (r.AppendEntries == nil) {
			_ = rp.core.Step(raft.Message{Group: group, From: w.from, To: idOf(rp.me), Term: raft.Term(r.Term), Body: bodyOf(r)})
		}
	}
	return w
}

// install installs a leader's snapshot and reports whether the peer now has
// that state or a later one. The next turn saves the snapshot and the log
// together, and no answer leaves before that.
func (rp *replica) install(from raft.ReplicaID, term raft.Term, b *InstallSnapshot) bool {
	s := &snapshot{index: raft.Index(b.LastIncludedIndex), term: raft.Term(b.LastIncludedTerm), commandCount: int(b.CommandIndex), data: b.Data}
	if !rp.core.WantsSnapshot(from, term, s.index) {
		return rp.core.Role() != raft.Leader && s.index > 0 && s.index <= rp.core.CommitIndex()
	}
	if !rp.validSnapshot(s) {
		return false
	}
	mark := raft.SnapshotMark{Index: s.index, Term: s.term, Membership: rp.membership}
	err := rp.core.Step(raft.Message{Group: group, From: from, To: idOf(rp.me), Term: term, Body: &raft.InstallSnapshot{Snapshot: mark}})
	if err != nil {
		return false
	}
	s.checksum = checksum(s.data)
	rp.snapshot = s
	rp.deliveredCommands = s.commandCount
	rp.snapshotUnsaved = true
	rp.installedSnapshots = append(rp.installedSnapshots, s)
	return true
}

// validSnapshot reports whether a snapshot can belong to this group's log. The number
// of commands must not go back, and must not exceed the number of entries. If our
// log has the snapshot's last entry, both must count the same number of commands.
func (rp *replica) validSnapshot(s *snapshot) bool {
	if s.index > indexMax || s.commandCount < rp.deliveredCommands || s.commandCount > int(s.index) {
		return false
	}
	if term, err := rp.log.Term(s.index); err == nil && term == s.term {
		return s.commandCount == rp.log.commandsThrough(s.index)
	}
	return true
}

// handleResult handles the result of a call to a peer.
func (rp *replica) handleResult(to int, args *DeliverArgs, reply *DeliverReply, ok bool) {
	if ok {
		rp.stepAnswers(to, reply)
		if rp.streams[to].lost {
			// The peer is reachable again, so let the core request another snapshot.
			rp.endStream(to, 0, false /* ok */)
		}
	}
	for i := range args.Requests {
		s := args.Requests[i].InstallSnapshot
		switch {
		case s == nil:
		case ok && reply.Installed:
			rp.streams[to].timeouts = 0
			rp.endStream(to, raft.Index(s.LastIncludedIndex), true /* ok */)
		default:
			rp.streams[to].lost = rp.streams[to].inProgress
		}
	}
}

func (rp *replica) stepAnswers(from int, reply *DeliverReply) {
	for i := range reply.Answers {
		a := &reply.Answers[i]
		if body := replyOf(a); body != nil {
			_ = rp.core.Step(raft.Message{Group: group, From: idOf(from), To: idOf(rp.me), Term: raft.Term(a.Term), Body: body})
		}
	}
}

// endStream ends a snapshot transfer and tells the core. If the follower has installed the snapshot, ok is true and
// index is the snapshot's index.
func (rp *replica) endStream(to int, index raft.Index, ok bool) {
	s := &rp.streams[to]
	s.inProgress = false
	s.lost = false
	rp.core.SnapshotDone(idOf(to), index, ok)
}

// hasWork reports whether a turn has anything to do.
func (rp *replica) hasWork() bool {
	return rp.core.HasReady() || rp.snapshotUnsaved || len(rp.waiters) > 0 || rp.voteRetry.due
}

// turn returns all work that is due. Its requests may be sent at once, because the core holds back those that must
// wait. Answers are added to the replies of their waiters.
func (rp *replica) turn() turn {
	rd := rp.core.Ready()
	t := turn{save: rd.Write.Seq != 0 || rp.snapshotUnsaved}
	rp.write(&rd.Write)
	if t.save {
		t.state = rp.encode()
		t.snapshot = rp.snapshot.data
		t.ack = ackOf(&rd.Write)
		rp.snapshotUnsaved = false
	}
	rp.distribute(&t, rd.Messages)
	rp.retryVotes(&t)
	for _, m := range rd.Snapshots {
		t.requests = append(t.requests, rp.streamTo(peerOf(m.Replica)))
	}
	rp.handOut(&t, rd.Committed)
	rp.release(&t)
	return t
}

// write applies the core's write to the log, and then removes the entries that
// the snapshot includes.
func (rp *replica) write(w *raft.Write) {
	if w.HardState != nil {
		rp.hardState = *w.HardState
	}
	if w.Reset != nil {
		s := rp.installedAt(w.Reset.Index)
		rp.log.reset(s.index, s.term, s.commandCount)
	}
	rp.log.replace(w.Entries)
	if rp.snapshot.index > rp.log.base {
		rp.log.compact(rp.snapshot.index)
	}
}

// installedAt returns the received snapshot at index i, to which the core
// resets the log. This need not be the latest snapshot received: a snapshot
// causes no reset if the log already has its last entry.
func (rp *replica) installedAt(i raft.Index) *snapshot {
	for _, s := range rp.installedSnapshots {
		if s.index == i {
			return s
		}
	}
	panic(fmt.Sprintf("peer: the core resets the log to entry %d, but no snapshot was installed there", i))
}

// encode returns the state to be saved.
func (rp *replica) encode() []byte {
	header := stateHeader{
		peerCount: len(rp.streams), me: rp.me,
		hardState: rp.hardState,
		base:      rp.log.base, baseTerm: rp.log.baseTerm, commandCount: rp.log.baseCommands,
		snapshotSum: rp.snapshot.checksum,
	}
	return header.encode(rp.log.encoded.bytes)
}

func ackOf(w *raft.Write) raft.WriteAck {
	ack := raft.WriteAck{Seq: w.Seq}
	if n := len(w.Entries); n > 0 {
		ack.Last, ack.LastTerm = w.Entries[n-1].Index, w.Entries[n-1].Term
	}
	return ack
}

// reportSaved tells the core that a turn's state is durable.
func (rp *replica) reportSaved(t *turn) {
	if t.ack.Seq != 0 {
		rp.core.Persisted(t.ack)
	}
}

// distribute separates the core's messages into requests and answers. An
// answer for a peer is added to the reply of every waiting call from that
// peer, because any of those replies may be lost and a repeated answer does no
// harm.
func (rp *replica) distribute(t *turn, messages []raft.Message) {
	for i := range messages {
		m := &messages[i]
		if r, ok := requestOf(m); ok {
			t.requests = append(t.requests, outgoingRequest{peerOf(m.To), r})
			continue
		}
		a, ok := answerOf(m)
		if !ok {
			panic(fmt.Sprintf("peer: the core sent a %T, which has no wire format", m.Body))
		}
		for _, w := range rp.waiters {
			if w.from == m.To {
				w.reply.Answers = append(w.reply.Answers, a)
			}
		}
	}
}

// retryVotes remembers the vote requests that this turn sends, or repeats those
// of the current campaign. A peer that has answered gives the same answer again.
func (rp *replica) retryVotes(t *turn) {
	var voteRequests []outgoingRequest
	for _, o := range t.requests {
		if o.request.RequestVote != nil {
			voteRequests = append(voteRequests, o)
		}
	}
	due := rp.voteRetry.due
	rp.voteRetry.due = false
	switch role := rp.core.Role(); {
	case len(voteRequests) > 0:
		rp.voteRetry = voteRetry{requests: voteRequests}
	case role != raft.PreCandidate && role != raft.Candidate:
		rp.voteRetry.requests = nil
	case due && rp.votesAreCurrent():
		t.requests = append(t.requests, rp.voteRetry.requests...)
	}
}

// votesAreCurrent reports whether the remembered requests belong to the current
// campaign: a pre-vote asks about the next term, a vote about the current one.
func (rp *replica) votesAreCurrent() bool {
	if len(rp.voteRetry.requests) == 0 {
		return false
	}
	r := &rp.voteRetry.requests[0].request
	term := rp.core.Term()
	if r.RequestVote.PreVote {
		return rp.core.Role() == raft.PreCandidate && raft.Term(r.Term) == term+1
	}
	return rp.core.Role() == raft.Candidate && raft.Term(r.Term) == term
}

// streamTo returns the request that sends a follower the snapshot.
func (rp *replica) streamTo(to int) outgoingRequest {
	s := rp.snapshot
	rp.streams[to].inProgress = true
	rp.streams[to].lost = false
	rp.streams[to].age = 0
	return outgoingRequest{to, Request{
		Term: uint64(rp.core.Term()),
		InstallSnapshot: &InstallSnapshot{
			LastIncludedIndex: uint64(s.index), LastIncludedTerm: uint64(s.term),
			CommandIndex: uint64(s.commandCount), Data: s.data,
		},
	}}
}

// handOut queues what the state machine has to apply: a leader's snapshot, then
// the committed entries after it.
func (rp *replica) handOut(t *turn, committed []raft.Entry) {
	if n := len(rp.installedSnapshots); n > 0 {
		s := rp.installedSnapshots[n-1]
		rp.installedSnapshots = nil
		t.deliveries = append(t.deliveries, delivery{snapshot: s, through: s.index})
	}
	if len(committed) == 0 {
		return
	}
	d := delivery{entries: committed, commandsBefore: rp.deliveredCommands, through: committed[len(committed)-1].Index}
	for i := range committed {
		if committed[i].Kind == raft.EntryCommand {
			rp.deliveredCommands++
		}
	}
	t.deliveries = append(t.deliveries, d)
}

// release adds the waiters whose replies are complete to t. If this turn saves
// state, the core produces the answers that depend on that state only in the
// next turn. So new waiters are then kept for one more turn.
func (rp *replica) release(t *turn) {
	keep := rp.waiters[:0]
	for _, w := range rp.waiters {
		if w.saved || !t.save {
			t.releasedWaiters = append(t.releasedWaiters, w)
			continue
		}
		w.saved = true
		keep = append(keep, w)
	}
	clear(rp.waiters[len(keep):])
	rp.waiters = keep
}

var _ raft.LogReader = (*memoryLog)(nil)
