package leader

import (
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Request is a client's request to a group. The caller sets the exported fields before the first step. Step modifies
// them in only two ways: it changes Kind if a read is resumed as a program, and it marks the skipped commands of a
// frame.
type Request struct {
	// Caller is opaque data for the caller.
	Caller any
	Kind   Kind
	IfHeld Policy
	Shard  shardmap.ShardID
	// Bytes is the memory that the request uses while it waits.
	Bytes int
	// Command is the encoded log command of a Write or a Txn.
	Command []byte
	// Program is set for the kind RunProgram, and for a Read that runs Redis commands.
	Program *Program
	// Txn is set if Kind is Txn.
	Txn *TxnOptions

	state state
	mode  locks.Mode
	// locksFound counts how often a read of several keys has found a lock.
	locksFound uint8
	// postponements counts how often a read was postponed.
	postponements uint8
	// waiter is the request's entry in Group.lockTable. It is nil until the request needs one.
	waiter *waiter
}

// Kind is how a request is carried out.
type Kind byte

// The kinds of requests.
const (
	// Read is served from the store by the caller.
	Read Kind = iota
	// Write is one log command that runs operations, or that asks for the outcome of an earlier write.
	Write
	// Txn is one log command with a step of a transaction on several shards.
	Txn
	// RunProgram is a program: Redis commands that the leader runs together. Its batch produces the log command.
	RunProgram
	// Drain waits until no key of its shard is locked, and blocks new locks until the input RequestEnded.
	Drain
)

// Policy determines how a request is handled if a transaction holds one of its keys.
type Policy byte

// The policies.
const (
	Wait Policy = iota
	// Refuse fails the request with the reason Locked.
	Refuse
	// Split fails the request with the reason SendSeparately. It also does so if one of the request's shards has moved.
	Split
	// AskLeader fails the request with the reason LeaderOnly.
	AskLeader
	// Skip is for frames. It refuses only the commands that need the key; see frames.go.
	Skip
)

// state is the progress of a request.
type state byte

const (
	// withCaller means that the request has not arrived yet, has bypassed the group, or is a read or a drain that the
	// caller is carrying out.
	withCaller state = iota
	// waiting means that the request is queued, Suspended, or waiting for a read index. It has had no effect.
	waiting
	// running means that the request is in a batch; see Program.Begin.
	running
	// proposed means that the request may take effect.
	proposed
	// closing means that the request will be refused once its sequence number is closed.
	closing
	// collecting means that the request has taken effect, and waits for the results of other groups.
	collecting
	answered
)

// setState changes the state. It returns false if the request is answered.
func (r *Request) setState(next state) bool {
	if r.state == answered {
		return false
	}
	r.state = next
	return true
}

// mayChange reports whether the request can have an effect.
func (r *Request) mayChange() bool {
	if r.Kind == RunProgram {
		return !r.Program.IsReadOnly
	}
	return r.Kind == Write || r.Kind == Txn
}

// IsSettledBy reports whether the given answer is the final one to a Write. If not, the caller must pass the answer
// to Step as ProposalApplied. IsSettledBy needs no synchronization with Step.
func (r *Request) IsSettledBy(answer *machine.Answer) bool {
	if answer.Locked || r.IfHeld != Split {
		return !answer.Locked
	}
	otherShardMoved := answer.Refused == machine.CodeMoved && answer.Shard != r.Shard
	return !otherShardMoved && answer.Refused != machine.CodeUnavailable
}

// TxnOptions are the parameters of a transaction step that are not part of its log command.
type TxnOptions struct {
	// Grace extends the time for which the client may be silent after a Prepare.
	Grace time.Duration
	// RunsPrograms is true for a Prepare whose home group runs programs on the prepared keys.
	RunsPrograms bool
	// WantsResults is true if the answer to a Decide must include the participants' results.
	WantsResults bool
	// Members is the number of transactions in a Decide that is a bundle. Otherwise it is 0 or 1.
	Members int
	// TakesOffer is true if a Prepare may be refused with Refusal.OffersToDecide; see hot_keys.go.
	TakesOffer bool
	// Ticket is not 0 if a Prepare or a Decide leaves a full fence; see full_fences.go.
	Ticket uint64
	// Yields is true for a Prepare whose transaction must be aborted if a request waits for its locks.
	Yields bool
	// OtherKeys has hashes of the keys that the transaction of a Prepare uses in other groups.
	OtherKeys []uint32

	// resolve is the command of a Resolve that waits for its turn.
	resolve *machine.Resolve
	// home and participants are copied from a Decide command.
	home         machine.TxnNumber
	participants []machine.TxnNumber
	// result and decision are set while the request is in the state collecting.
	result   *machine.Answer
	decision *decision
}

// Answer ends a request.
type Answer struct {
	Request *Request
	// Result is nil if Err is set.
	Result *machine.Answer
	// IsFromRun is true if Result comes from the last run of the request's program.
	IsFromRun bool
	// Parts has the participants' results, sorted by shard, if TxnOptions.WantsResults was set.
	Parts []PartResults
	// Err is a *Refusal, or an error that the caller has passed in with an input.
	Err error
}

// PartResults are the results of a transaction at a participant.
type PartResults struct {
	Shard shardmap.ShardID
	// Results is copied from Reply.Results.
	Results any
}

// Refusal is an answer that does not come from the state machine.
type Refusal struct {
	Reason Reason
	Text   string
	// Home is set with WrongHome. The client must send the program to the group of this shard.
	Home shardmap.ShardID
	// IsNumberClosed is true if the request's sequence number is closed, so that no other attempt can take effect either.
	IsNumberClosed bool
	// IsTimeout is true if the request's time has run out for no known reason.
	IsTimeout bool
	// HasConflict is set with SendSeparately if other clients have written a key of a divisible program.
	HasConflict bool
	// OffersToDecide is set with Locked if the client should make this group the home of its transaction.
	OffersToDecide bool
}

func (r *Refusal) Error() string { return r.Text }

// Reason says why a request is refused. All reasons except Unknown guarantee that this attempt never takes effect.
type Reason byte

// The reasons.
const (
	// Busy means that the client should retry.
	Busy Reason = iota
	// Locked is like Busy, but the cause is a transaction's lock.
	Locked
	// SendSeparately means that the client should send the operations separately.
	SendSeparately
	// WrongHome means that the client should send the program to the group of Refusal.Home.
	WrongHome
	// NotLeader means that this replica is not the leader.
	NotLeader
	// LeaderOnly means that only the leader can serve this read now.
	LeaderOnly
	// Unavailable means that the request has timed out.
	Unavailable
	// NoQuorum means that the request has timed out while the group had no majority.
	NoQuorum
	// Unknown means that the request may have taken effect, or may still do so.
	Unknown
)

func refusal(reason Reason, format string, args ...any) *Refusal {
	return &Refusal{Reason: reason, Text: fmt.Sprintf(format, args...)}
}

func notLeader() *Refusal { return refusal(NotLeader, "this replica does not lead its group") }

// NoQuorumText is the format of the message that a group has no majority. Its argument is the group's ID.
const NoQuorumText = "group %d has no quorum: most of its replicas cannot be reached"
