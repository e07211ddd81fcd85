package leader

import (
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Request is what a client asks of a group. The caller sets the exported fields before the first step. Steps change
// only Kind, if a read is Resumed as a program, and what a frame skips.
type Request struct {
	Caller  any // for the caller
	Kind    Kind
	IfHeld  Policy
	Shard   shardmap.ShardID
	Bytes   int         // memory that it takes while it waits
	Command []byte      // encoded; of a Write or a Txn
	Program *Program    // of a Run, and of a Read that runs one
	Txn     *TxnOptions // of a Txn

	state      state
	mode       locks.Mode
	locksFound uint8   // by a read of several keys
	waiter     *waiter // in the table of keys, if it waits there or did
}

// Kind is how a request is carried out.
type Kind byte

// The kinds of requests.
const (
	Read  Kind = iota // the caller answers it from the store
	Write             // one log command: operations, or the question for an outcome
	Txn               // one log command: a step of a transaction on several shards
	Run               // a program, whose batch makes the log command
	Drain             // it proceeds when no key of its shard is locked, and keeps new locks out until it has Ended
)

// Policy says what becomes of a request that needs a key which a transaction holds.
type Policy byte

// The policies.
const (
	Wait      Policy = iota
	Refuse           // it is refused as Locked
	Split            // it is refused as Apart, also if one of its shards has moved
	AskLeader        // it is refused as LeaderOnly
	Skip             // it is a frame: only the commands that need the key are refused; see frames.go
)

// state is how far a request has come.
type state byte

const (
	withCaller state = iota // it has bypassed the group, or is a read that the caller carries out
	waiting                 // it has had no effect: it is in a table, or Suspended, or its shard is being confirmed
	running                 // in a batch; see Program.Begin
	proposed                // it may take effect
	closing                 // it will be refused when its number is closed
	collecting              // it has taken effect, and waits for the results of other groups
	answered
)

// advance changes the state. It returns false if the request is answered.
func (r *Request) advance(to state) bool {
	if r.state == answered {
		return false
	}
	r.state = to
	return true
}

// mayChange reports whether the request can have an effect.
func (r *Request) mayChange() bool {
	return r.Kind == Write || r.Kind == Txn || r.Kind == Run && !r.Program.Reads
}

// IsSettledBy reports whether the result of its command is the answer to a Write. It needs no lock.
func (r *Request) IsSettledBy(a *machine.Answer) bool {
	if a.Locked || r.IfHeld != Split {
		return !a.Locked
	}
	otherShardMoved := a.Refused == machine.CodeMoved && a.Shard != r.Shard
	return !otherShardMoved && a.Refused != machine.CodeUnavailable
}

// TxnOptions are what a step of a transaction says besides its command.
type TxnOptions struct {
	Grace        time.Duration // of a Prepare: how much longer than usual the client may be silent
	RunsPrograms bool          // of a Prepare: the home runs programs on its keys
	Results      bool          // of a Decide: the answer has the participants' results

	home         machine.TxnNumber // of a Decide
	participants []machine.TxnNumber
	result       *machine.Answer // while it is collecting
	decision     *decision       // likewise
}

// Answer ends a request.
type Answer struct {
	Request *Request
	Result  *machine.Answer // nil if Err is set
	Ran     bool            // Result is that of the last run of its program
	Parts   []PartResults   // of a Decide with Results, ascending by shard
	Err     error           // a *Refusal, or an error that an input has brought
}

// PartResults are the results of a transaction at a participant.
type PartResults struct {
	Shard   shardmap.ShardID
	Results any // as in Reply
}

// Refusal is an answer that does not come from the state machine.
type Refusal struct {
	Reason Reason
	Text   string
	Home   shardmap.ShardID // with Elsewhere
	Closed bool             // the request's number is closed, so no other attempt can take effect either
}

func (r *Refusal) Error() string { return r.Text }

// Reason says why a request is refused. Except with Unknown, this attempt has had no effect and never will have.
type Reason byte

// The reasons.
const (
	Busy        Reason = iota // try again
	Locked                    // the same, because of a transaction
	Apart                     // send the operations one by one
	Elsewhere                 // send the program to the group of Refusal.Home
	NotLeader                 // this replica does not lead
	LeaderOnly                // no follower could answer this read now
	Unavailable               // the time is up
	NoQuorum                  // the same, and the group has no majority
	Unknown                   // it may take effect, or has
)

func refusal(why Reason, format string, args ...any) *Refusal {
	return &Refusal{Reason: why, Text: fmt.Sprintf(format, args...)}
}

func notLeader() *Refusal { return refusal(NotLeader, "this replica does not lead its group") }

// NoQuorumText says that a group has no majority.
const NoQuorumText = "group %d has no quorum: most of its replicas cannot be reached"
