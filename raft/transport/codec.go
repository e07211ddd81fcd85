package transport

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	background "github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file converts Raft messages, pings and snapshot chunks to and from their protobuf form.

// wireMax is the largest valid term or index. Real ones never get so large, and the sum of two must
// not overflow.
const wireMax = math.MaxUint64 / 2

// errMalformed means that a message from the network is invalid.
var errMalformed = errors.New("malformed message")

// envelope identifies the two ends of a stream.
type envelope struct {
	clusterID string
	from, to  raft.NodeID
	boot      uint64
	// protocols is the range of feature levels that the sender supports.
	protocols protocol.Range
}

func (e envelope) encode() *flotillav1.Envelope {
	return &flotillav1.Envelope{ClusterId: e.clusterID, FromNode: uint64(e.from), ToNode: uint64(e.to), Boot: e.boot,
		Protocol: e.protocols.Current, OldestProtocol: e.protocols.Oldest}
}

func decodeEnvelope(e *flotillav1.Envelope) envelope {
	// The cluster ID points into the batch's memory. Cloning it lets the batch be
	// freed while the envelope is in use.
	return envelope{clusterID: strings.Clone(e.GetClusterId()), from: raft.NodeID(e.GetFromNode()), to: raft.NodeID(e.GetToNode()), boot: e.GetBoot(),
		protocols: protocol.ReportedRange(e.GetProtocol(), e.GetOldestProtocol())}
}

// check refuses an envelope unless it comes from another node of this cluster
// and is meant for this node. The feature levels of the two nodes must be
// compatible too.
func (e envelope) check(self Identity, ourLevels protocol.Range) error {
	switch {
	case e.from == 0 && e.to == 0 && e.clusterID == "":
		return errors.New("no envelope")
	case e.clusterID != self.ClusterID:
		return fmt.Errorf("node %d belongs to cluster %q, but node %d to cluster %.64q", self.Self, self.ClusterID, e.from, e.clusterID)
	case e.to != self.Self:
		return fmt.Errorf("the stream is for node %d, but node %d listens at this address", e.to, self.Self)
	case e.from == self.Self:
		return fmt.Errorf("two nodes have the same id %d", self.Self)
	case e.from == 0 || e.boot == 0:
		return fmt.Errorf("invalid envelope: node id %d, boot number %d", e.from, e.boot)
	}
	return protocol.Check(protocol.Node{Name: nodeName(self.Self), Range: ourLevels}, protocol.Node{Name: nodeName(e.from), Range: e.protocols})
}

// nodeName returns the name of a node in messages about refusals.
func nodeName(node raft.NodeID) string { return fmt.Sprintf("node %d", node) }

// batchEncoder encodes batches and reuses their memory: the result of encode is valid until the
// next call.
type batchEncoder struct {
	batch   flotillav1.RaftBatch
	appends arena[appendMessage]
	replies arena[replyMessage]
}

// arena allocates values that are all released together, for reuse.
type arena[T any] struct {
	items []*T
	used  int
}

func (a *arena[T]) next() *T {
	if a.used == len(a.items) {
		a.items = append(a.items, new(T))
	}
	a.used++
	return a.items[a.used-1]
}

// appendMessage and replyMessage hold the protobuf structs of the two most
// frequent messages, so that each message takes a single allocation.
type appendMessage struct {
	message flotillav1.RaftMessage
	oneof   flotillav1.RaftMessage_AppendEntries
	body    flotillav1.AppendEntries
	// entries holds all entries allocated so far. body.Entries is a prefix of it.
	entries []*flotillav1.RaftEntry
}

type replyMessage struct {
	message flotillav1.RaftMessage
	oneof   flotillav1.RaftMessage_AppendEntriesReply
	body    flotillav1.AppendEntriesReply
}

func (e *batchEncoder) encode(envelope *flotillav1.Envelope, ms []raft.Message) *flotillav1.RaftBatch {
	e.batch.Envelope = envelope
	e.batch.Messages = e.batch.Messages[:0]
	for i := range ms {
		e.batch.Messages = append(e.batch.Messages, e.message(&ms[i]))
	}
	return &e.batch
}

// release drops the references to the entries' data, so that it can be freed.
func (e *batchEncoder) release() {
	for _, f := range e.appends.items[:e.appends.used] {
		for _, entry := range f.body.Entries {
			entry.Data = nil
		}
	}
	clear(e.batch.Messages)
	e.batch.Envelope = nil
	e.appends.used, e.replies.used = 0, 0
}

func (e *batchEncoder) message(m *raft.Message) *flotillav1.RaftMessage {
	var out *flotillav1.RaftMessage
	switch body := m.Body.(type) {
	case *raft.AppendEntries:
		out = e.appendEntries(body)
	case *raft.AppendEntriesReply:
		out = e.appendEntriesReply(body)
	default:
		out = encodeRare(m.Body)
	}
	out.Group = uint64(m.Group)
	out.From = uint64(m.From)
	out.To = uint64(m.To)
	out.Term = uint64(m.Term)
	return out
}

func (e *batchEncoder) appendEntries(body *raft.AppendEntries) *flotillav1.RaftMessage {
	f := e.appends.next()
	f.message.Body = &f.oneof
	f.oneof.AppendEntries = &f.body
	f.body.PrevLogIndex, f.body.PrevLogTerm = uint64(body.PrevLogIndex), uint64(body.PrevLogTerm)
	f.body.PrevFingerprint = body.PrevFingerprint
	f.body.LeaderCommit = uint64(body.LeaderCommit)
	f.body.ReadRound = body.ReadRound
	f.body.Sleep = body.Sleep
	f.body.NeededFrom = uint64(body.NeededFrom)
	f.body.Acknowledged = uint64(body.Acknowledged)
	for len(f.entries) < len(body.Entries) {
		f.entries = append(f.entries, new(flotillav1.RaftEntry))
	}
	f.body.Entries = f.entries[:len(body.Entries)]
	for i := range body.Entries {
		src, dst := &body.Entries[i], f.entries[i]
		dst.Index = uint64(src.Index)
		dst.Term = uint64(src.Term)
		dst.Kind = uint32(src.Kind)
		dst.Data = src.Data
	}
	return &f.message
}

func (e *batchEncoder) appendEntriesReply(body *raft.AppendEntriesReply) *flotillav1.RaftMessage {
	f := e.replies.next()
	f.message.Body = &f.oneof
	f.oneof.AppendEntriesReply = &f.body
	f.body.Success = body.Success
	f.body.MatchIndex = uint64(body.MatchIndex)
	f.body.ConflictTerm, f.body.ConflictIndex = uint64(body.ConflictTerm), uint64(body.ConflictIndex)
	f.body.RejectedPrev = uint64(body.RejectedPrev)
	f.body.ReadRound = body.ReadRound
	f.body.Asleep = body.Asleep
	f.body.Suspect = body.Suspect
	f.body.Damage = uint32(body.Damage)
	return &f.message
}

// encodeRare encodes the less frequent kinds of messages. It allocates new memory for each, because reuse would not pay.
func encodeRare(body raft.Body) *flotillav1.RaftMessage {
	out := new(flotillav1.RaftMessage)
	switch b := body.(type) {
	case *raft.RequestVote:
		out.Body = &flotillav1.RaftMessage_RequestVote{RequestVote: &flotillav1.RequestVote{
			PreVote: b.PreVote, Transfer: b.Transfer, LastLogIndex: uint64(b.LastLogIndex), LastLogTerm: uint64(b.LastLogTerm)}}
	case *raft.RequestVoteReply:
		out.Body = &flotillav1.RaftMessage_RequestVoteReply{RequestVoteReply: &flotillav1.RequestVoteReply{
			PreVote: b.PreVote, Granted: b.Granted}}
	case *raft.InstallSnapshot:
		out.Body = &flotillav1.RaftMessage_InstallSnapshot{InstallSnapshot: &flotillav1.InstallSnapshot{
			Snapshot: encodeMark(&b.Snapshot)}}
	case *raft.TimeoutNow:
		out.Body = &flotillav1.RaftMessage_TimeoutNow{TimeoutNow: &flotillav1.TimeoutNow{Acknowledged: uint64(b.Acknowledged)}}
	case *raft.ReadIndexRequest:
		out.Body = &flotillav1.RaftMessage_ReadIndexRequest{ReadIndexRequest: &flotillav1.ReadIndexRequest{Id: b.ID}}
	case *raft.ReadIndexReply:
		out.Body = &flotillav1.RaftMessage_ReadIndexReply{ReadIndexReply: &flotillav1.ReadIndexReply{Id: b.ID, Index: uint64(b.Index)}}
	}
	// For a nil or unknown body, the message stays empty and the peer drops it.
	return out
}

// decodeBatch appends the valid messages of a batch to dst, and returns how
// many were invalid. newerErr is set if a message was dropped because only a
// newer version of Flotilla understands it. The decoded messages share no
// memory with the batch.
func decodeBatch(batch *flotillav1.RaftBatch, dst []raft.Message) (ms []raft.Message, invalidCount int, newerErr error) {
	for _, m := range batch.GetMessages() {
		decoded, err := decodeMessage(m)
		if err != nil {
			invalidCount++
			if errors.Is(err, raft.ErrNewerVersion) {
				newerErr = err
			}
			continue
		}
		dst = append(dst, decoded)
	}
	return dst, invalidCount, newerErr
}

// decodeMessage refuses messages that no correct peer sends: with an id of 0, from a replica to
// itself, with a term or index out of bounds, without a known body, or with gaps between the
// entries. The core decides whether a message fits the replica's state.
func decodeMessage(m *flotillav1.RaftMessage) (raft.Message, error) {
	if m.GetGroup() == 0 || m.GetFrom() == 0 || m.GetTo() == 0 || m.GetFrom() == m.GetTo() {
		return raft.Message{}, fmt.Errorf("%w: group %d, from %d to %d", errMalformed, m.GetGroup(), m.GetFrom(), m.GetTo())
	}
	if m.GetTerm() == 0 || m.GetTerm() > wireMax {
		return raft.Message{}, fmt.Errorf("%w: term %d", errMalformed, m.GetTerm())
	}
	body, err := decodeBody(m)
	if err != nil {
		return raft.Message{}, err
	}
	return raft.Message{
		Group: raft.GroupID(m.GetGroup()),
		From:  raft.ReplicaID(m.GetFrom()), To: raft.ReplicaID(m.GetTo()),
		Term: raft.Term(m.GetTerm()),
		Body: body,
	}, nil
}

func decodeBody(m *flotillav1.RaftMessage) (raft.Body, error) {
	switch b := m.GetBody().(type) {
	case *flotillav1.RaftMessage_AppendEntries:
		return decodeAppendEntries(b.AppendEntries)
	case *flotillav1.RaftMessage_AppendEntriesReply:
		return decodeAppendEntriesReply(b.AppendEntriesReply)
	case *flotillav1.RaftMessage_RequestVote:
		v := b.RequestVote
		return &raft.RequestVote{PreVote: v.GetPreVote(), Transfer: v.GetTransfer(),
			LastLogIndex: raft.Index(v.GetLastLogIndex()), LastLogTerm: raft.Term(v.GetLastLogTerm()),
		}, checkBounds(v.GetLastLogIndex(), v.GetLastLogTerm())
	case *flotillav1.RaftMessage_RequestVoteReply:
		return &raft.RequestVoteReply{PreVote: b.RequestVoteReply.GetPreVote(), Granted: b.RequestVoteReply.GetGranted()}, nil
	case *flotillav1.RaftMessage_InstallSnapshot:
		mark, err := decodeMark(b.InstallSnapshot.GetSnapshot())
		return &raft.InstallSnapshot{Snapshot: mark}, err
	case *flotillav1.RaftMessage_TimeoutNow:
		return &raft.TimeoutNow{Acknowledged: raft.Index(b.TimeoutNow.GetAcknowledged())}, checkBounds(b.TimeoutNow.GetAcknowledged())
	case *flotillav1.RaftMessage_ReadIndexRequest:
		return &raft.ReadIndexRequest{ID: b.ReadIndexRequest.GetId()}, nil
	case *flotillav1.RaftMessage_ReadIndexReply:
		r := b.ReadIndexReply
		return &raft.ReadIndexReply{ID: r.GetId(), Index: raft.Index(r.GetIndex())}, checkBounds(r.GetIndex())
	}
	if len(m.ProtoReflect().GetUnknown()) > 0 {
		return nil, fmt.Errorf("a message was %w: its body is unknown", raft.ErrNewerVersion)
	}
	return nil, fmt.Errorf("%w: no body", errMalformed)
}

func decodeAppendEntries(b *flotillav1.AppendEntries) (raft.Body, error) {
	if err := checkBounds(b.GetPrevLogIndex(), b.GetPrevLogTerm(), b.GetLeaderCommit(), b.GetNeededFrom(), b.GetAcknowledged()); err != nil {
		return nil, err
	}
	out := &raft.AppendEntries{
		PrevLogIndex: raft.Index(b.GetPrevLogIndex()),
		PrevLogTerm:  raft.Term(b.GetPrevLogTerm()),
		LeaderCommit: raft.Index(b.GetLeaderCommit()),
		ReadRound:    b.GetReadRound(),
		Sleep:        b.GetSleep(),
		NeededFrom:   raft.Index(b.GetNeededFrom()),
		Acknowledged: raft.Index(b.GetAcknowledged()),

		PrevFingerprint: b.GetPrevFingerprint(),
	}
	if len(b.GetEntries()) == 0 {
		return out, nil
	}
	size := 0
	for _, e := range b.GetEntries() {
		size += len(e.GetData())
	}
	data := make([]byte, 0, size)
	out.Entries = make([]raft.Entry, len(b.GetEntries()))
	for i, e := range b.GetEntries() {
		if e.GetIndex() != b.GetPrevLogIndex()+1+uint64(i) || e.GetTerm() > wireMax {
			return nil, fmt.Errorf("%w: entry %d with term %d and kind %d at position %d after entry %d",
				errMalformed, e.GetIndex(), e.GetTerm(), e.GetKind(), i, b.GetPrevLogIndex())
		}
		if e.GetKind() > uint32(raft.EntryMembership) {
			return nil, fmt.Errorf("an entry was %w: its kind is %d", raft.ErrNewerVersion, e.GetKind())
		}
		out.Entries[i] = raft.Entry{Index: raft.Index(e.GetIndex()), Term: raft.Term(e.GetTerm()), Kind: raft.EntryKind(e.GetKind())}
		if start := len(data); len(e.GetData()) > 0 {
			data = append(data, e.GetData()...)
			out.Entries[i].Data = data[start:len(data):len(data)]
			// The protobuf entry is reused for the next batch. Drop its reference, so that
			// the batch's buffer can be freed.
			e.Data = nil
		}
	}
	return out, nil
}

func decodeAppendEntriesReply(b *flotillav1.AppendEntriesReply) (raft.Body, error) {
	return &raft.AppendEntriesReply{
		Success:       b.GetSuccess(),
		MatchIndex:    raft.Index(b.GetMatchIndex()),
		ConflictTerm:  raft.Term(b.GetConflictTerm()),
		ConflictIndex: raft.Index(b.GetConflictIndex()),
		RejectedPrev:  raft.Index(b.GetRejectedPrev()),
		ReadRound:     b.GetReadRound(),
		Asleep:        b.GetAsleep(),
		Suspect:       b.GetSuspect(),
		Damage:        raft.Damage(min(b.GetDamage(), uint32(raft.Halted))),
	}, checkBounds(b.GetMatchIndex(), b.GetConflictTerm(), b.GetConflictIndex(), b.GetRejectedPrev())
}

func checkBounds(numbers ...uint64) error {
	for _, n := range numbers {
		if n > wireMax {
			return fmt.Errorf("%w: term or index %d", errMalformed, n)
		}
	}
	return nil
}

func encodeMark(m *raft.SnapshotMark) *flotillav1.SnapshotMark {
	return &flotillav1.SnapshotMark{Index: uint64(m.Index), Term: uint64(m.Term), Membership: m.Membership.Encode()}
}

func decodeMark(m *flotillav1.SnapshotMark) (raft.SnapshotMark, error) {
	if m.GetIndex() == 0 || m.GetTerm() == 0 {
		return raft.SnapshotMark{}, fmt.Errorf("%w: snapshot at index %d, term %d", errMalformed, m.GetIndex(), m.GetTerm())
	}
	if err := checkBounds(m.GetIndex(), m.GetTerm()); err != nil {
		return raft.SnapshotMark{}, err
	}
	membership, err := raft.DecodeMembership(m.GetMembership())
	if errors.Is(err, raft.ErrNewerVersion) {
		return raft.SnapshotMark{}, err
	}
	if err != nil {
		return raft.SnapshotMark{}, fmt.Errorf("%w: %w", errMalformed, err)
	}
	return raft.SnapshotMark{Index: raft.Index(m.GetIndex()), Term: raft.Term(m.GetTerm()), Membership: membership}, nil
}

func encodePing(envelope *flotillav1.Envelope, p ping) *flotillav1.LivenessPing {
	out := &flotillav1.LivenessPing{
		Envelope: envelope,
		Seq:      p.seq, ClockMs: p.clock,
		EchoBoot: p.echoBoot, EchoSeq: p.echoSeq, EchoDelayUs: p.echoDelay.Microseconds(),
		RttUs:   -1,
		Leaving: p.leaving, DiskFull: p.diskFull, Finder: p.finderOpen,
		Pace: uint32(p.requestedPace), Receiving: p.receiving, Watches: p.isWatcher,
		HasClients: p.work.HasClients, SparePermille: uint32(p.work.Spare),
		BackgroundLoad: int64(p.work.Load), BackgroundLimit: int64(p.work.Limit),
	}
	if p.silentPeers != nil {
		out.Silent = convertIDs[uint64](*p.silentPeers)
	}
	if p.servingList != nil {
		out.Roster = &flotillav1.LivenessRoster{Serving: convertIDs[uint64](p.servingList.serving)}
	}
	if p.rtt >= 0 {
		out.RttUs = p.rtt.Microseconds()
	}
	return out
}

// decodePing decodes a ping. boot is the sender's boot number in the stream's envelope. A duration
// that is out of bounds is treated as unknown.
func decodePing(boot uint64, p *flotillav1.LivenessPing) ping {
	out := ping{
		boot: boot, seq: p.GetSeq(), clock: p.GetClockMs(),
		echoBoot: p.GetEchoBoot(), echoSeq: p.GetEchoSeq(), echoDelay: -1, rtt: -1,
		leaving: p.GetLeaving(), diskFull: p.GetDiskFull(), finderOpen: p.GetFinder(),
		requestedPace: min(pace(p.GetPace()), paceQuick), receiving: p.GetReceiving(), isWatcher: p.GetWatches(),
		work: background.Signal{
			HasClients: p.GetHasClients(), Spare: background.Spare(p.GetSparePermille()),
			Load: background.Rate(p.GetBackgroundLoad()), Limit: background.Rate(p.GetBackgroundLimit()),
		},
	}
	if silent := p.GetSilent(); len(silent) > 0 {
		out.silentPeers = new(convertIDs[raft.NodeID](silent))
	}
	if r := p.GetRoster(); r != nil {
		out.servingList = &servingList{serving: convertIDs[raft.NodeID](r.GetServing())}
		slices.Sort(out.servingList.serving)
	}
	if us := p.GetEchoDelayUs(); us >= 0 && us < math.MaxInt64/int64(time.Microsecond) {
		out.echoDelay = time.Duration(us) * time.Microsecond
	}
	if us := p.GetRttUs(); us >= 0 && us < math.MaxInt64/int64(time.Microsecond) {
		out.rtt = time.Duration(us) * time.Microsecond
	}
	return out
}

// idsMax limits each list of node IDs in a ping. No cluster has more nodes.
const idsMax = 4096

func convertIDs[To, From ~uint64](ids []From) (converted []To) {
	for _, id := range ids[:min(len(ids), idsMax)] {
		converted = append(converted, To(id))
	}
	return converted
}

func (h *SnapshotHeader) encode() *flotillav1.SnapshotHeader {
	return &flotillav1.SnapshotHeader{
		Group:         uint64(h.Group),
		FromReplica:   uint64(h.From),
		ToReplica:     uint64(h.To),
		Term:          uint64(h.Term),
		Mark:          encodeMark(&h.Mark),
		BytesEstimate: uint64(max(0, h.BytesEstimate)),
		Unconfirmed:   h.Unconfirmed,
		Witnessed:     h.Witnessed,
	}
}

func decodeHeader(h *flotillav1.SnapshotHeader) (SnapshotHeader, error) {
	if h.GetGroup() == 0 || h.GetFromReplica() == 0 || h.GetToReplica() == 0 || h.GetFromReplica() == h.GetToReplica() || h.GetTerm() == 0 {
		return SnapshotHeader{}, fmt.Errorf("%w: snapshot of group %d from replica %d to %d in term %d",
			errMalformed, h.GetGroup(), h.GetFromReplica(), h.GetToReplica(), h.GetTerm())
	}
	if err := checkBounds(h.GetTerm(), h.GetBytesEstimate()); err != nil {
		return SnapshotHeader{}, err
	}
	mark, err := decodeMark(h.GetMark())
	if err != nil {
		return SnapshotHeader{}, err
	}
	return SnapshotHeader{
		Group: raft.GroupID(h.GetGroup()),
		From:  raft.ReplicaID(h.GetFromReplica()), To: raft.ReplicaID(h.GetToReplica()),
		Term:          raft.Term(h.GetTerm()),
		Mark:          mark,
		BytesEstimate: int64(h.GetBytesEstimate()),
		Unconfirmed:   h.GetUnconfirmed(),
		Witnessed:     h.GetWitnessed(),
	}, nil
}

// chunk is a piece of a snapshot.
type chunk struct {
	number uint64
	data   []byte
	last   bool
	cancel bool
}

func (c chunk) encode() *flotillav1.SnapshotChunk {
	return &flotillav1.SnapshotChunk{Number: c.number, Data: c.data, Checksum: xxhash.Sum64(c.data), Last: c.last, Cancel: c.cancel}
}

func decodeChunk(c *flotillav1.SnapshotChunk) (chunk, error) {
	out := chunk{number: c.GetNumber(), data: c.GetData(), last: c.GetLast(), cancel: c.GetCancel()}
	switch {
	case out.cancel:
		return out, nil
	case len(out.data) > SnapshotChunkBytesMax:
		return out, fmt.Errorf("chunk %d has %d bytes, at most %d are allowed", out.number, len(out.data), SnapshotChunkBytesMax)
	case c.GetChecksum() != xxhash.Sum64(out.data):
		return out, fmt.Errorf("chunk %d with %d bytes has checksum %016x, want %016x", out.number, len(out.data), xxhash.Sum64(out.data), c.GetChecksum())
	}
	return out, nil
}

// Reasons for which a receiver ends a transfer (SnapshotReply.refusal).
const (
	refusalNone uint32 = iota
	refusalBusy
	refusalDamaged
	refusalNotWanted
	// refusalUnknown means that the transfer is unknown or was cancelled.
	refusalUnknown
)

// snapshotReply is a reply from the receiver of a snapshot.
type snapshotReply struct {
	// next is the number of the next chunk that the receiver expects.
	next      uint64
	installed bool
	refusal   uint32
	message   string
}

func (r snapshotReply) encode() *flotillav1.SnapshotReply {
	return &flotillav1.SnapshotReply{Next: r.next, Installed: r.installed, Refusal: r.refusal, Message: r.message}
}

func decodeSnapshotReply(r *flotillav1.SnapshotReply) snapshotReply {
	return snapshotReply{next: r.GetNext(), installed: r.GetInstalled(), refusal: r.GetRefusal(), message: r.GetMessage()}
}
