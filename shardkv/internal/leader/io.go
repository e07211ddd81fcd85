package leader

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Now is when a step happens.
type Now struct {
	Time  time.Time
	Term  raft.Term
	Leads bool // this replica leads the group, as far as it knows
}

// Input is what has happened: a value of one of the types below.
type Input interface{ isInput() }

// input marks the types of inputs. It is not empty, because one input that is a mere pointer would make the compiler
// put all others on the heap.
type input struct{ _ byte }

func (input) isInput() {}

// Inputs about one request.
type (
	// Arrived brings a new request.
	Arrived struct {
		input
		Request *Request
		Command machine.Command    // Request.Command, decoded. The step keeps none of its keys and values
		Others  []shardmap.ShardID // that the request uses besides its own; needed only while shards move
	}

	// Expired says that the time of a request is up.
	Expired struct {
		input
		Request   *Request
		HasQuorum bool
		HasGrace  bool // its client waits longer for a program that has begun, unless that waits for a lock
	}

	// Ended says that the caller has answered a request that the group knows.
	Ended struct {
		input
		Request *Request
	}

	// FoundLocked says that a read needs a key that is locked in its view of the store.
	FoundLocked struct {
		input
		Request *Request
		Lock    *machine.Intent   // see Group.LockOn; if it is nil, the read tries again soon
		OneKey  bool              // the read needs no other key
		Keys    []machine.TxnPart // all that it needs; nil if that is not known
	}

	// Confirmed answers a Confirmation.
	Confirmed struct {
		input
		Request *Request
		Err     error
	}
)

// Inputs about the log and other groups.
type (
	// Applied answers a Proposal.
	Applied struct {
		input
		Subject Subject
		Result  *machine.Answer // nil if Err is set
		Err     error
	}

	// Committed says what a commit has changed. It must come before the Applied of its entries, and before readers see
	// it. Its output has only Ticks, so the state machine may step it.
	Committed struct {
		input
		Changes *machine.TxnChanges
	}

	// Replied answers a Message.
	Replied struct {
		input
		Message Message
		Reply   *Reply // nil if there was no answer, or a refusal
	}

	// Tick lets time pass for transactions; see Output.Ticks.
	Tick struct{ input }
)

// Inputs about programs.
type (
	// Interrupted names the programs of a running batch that have not got to their end. Those that stay with the
	// batch are added to Batch.Again.
	Interrupted struct {
		input
		Batch    *Batch
		Programs []Unfinished
	}

	// Ran ends the run of a batch. If none of Command, Conflict and Err is set, Batch.Done have taken effect: in a
	// transaction of several groups, or without any entry.
	Ran struct {
		input
		Batch     *Batch
		Entry     *machine.ProgramBatch // what Batch.Done have read, changed and replied
		Command   []byte                // Entry, encoded, if it belongs into this group's log
		Urgent    bool                  // Command must take effect even if the disks are full
		Conflict  bool                  // a transaction of several groups has found that a key has changed
		Err       error
		Permanent bool // Err would come again, but perhaps only because of one of the programs
	}

	// Resumed brings a program back that has been Suspended, or a read that turns out to need other groups.
	Resumed struct {
		input
		Request *Request
	}

	// Sent says that the messages of a batch are on their way; see Output.Publish.
	Sent struct {
		input
		Batch *Batch
	}

	// Published says that the messages of a program are delivered.
	Published struct {
		input
		Request *Request
	}
)

// Inputs about shards that move.
type (
	// MovesChecked lets requests go on whose shard has arrived, or whose turn has come; see Group.NextMovesCheck.
	MovesChecked struct{ input }

	// Activation tells of the entry with which a shard arrives.
	Activation struct {
		input
		Shard shardmap.ShardID
		Stage Stage
	}

	// Copied says that the target of a move has got a page with so many changes.
	Copied struct {
		input
		Shard    shardmap.ShardID
		Move     machine.MigrationID
		Touches  int
		CaughtUp bool
	}
)

// Output is what the caller has to do after a step, in the order of the fields.
type Output struct {
	Proposals []Proposal // in their order
	// Publish has batches that have taken effect. The caller sends the messages of Batch.Done, and steps Sent. It
	// steps Published for each program that Publishes.
	Publish       []*Batch
	Answers       []Answer
	Proceed       []*Request // reads and drains that the caller carries out now
	Confirmations []Confirmation
	Messages      []Message
	Ended         []*Batch // the caller can free what it has kept for them
	Runs          []*Batch // each ends with Ran

	Ticks      Urgency
	CheckMoves bool // NextMovesCheck has changed
	Counts     Counts
}

// Reset empties an output, and keeps its memory.
func (o *Output) Reset() {
	*o = Output{
		Proposals: emptied(o.Proposals), Publish: emptied(o.Publish), Answers: emptied(o.Answers),
		Proceed: emptied(o.Proceed), Confirmations: emptied(o.Confirmations), Messages: emptied(o.Messages),
		Ended: emptied(o.Ended), Runs: emptied(o.Runs),
	}
}

func emptied[T any](all []T) []T {
	clear(all)
	return all[:0]
}

// Proposal is a command for the group's log. Its result comes back as Applied.
type Proposal struct {
	Command []byte
	Urgent  bool // it must not be refused for load or for lack of disk space
	Subject Subject
}

// Subject is what a proposal is for: a *Request, a *Batch, or something of the group's own.
type Subject interface {
	applied(g *Group, a *machine.Answer, err error)
}

// Confirmation asks the caller to wait until the replica has applied all that the group has committed.
type Confirmation struct {
	Request *Request
	Lease   bool // the leader's lease is enough
}

// Urgency says when a group needs a Tick.
type Urgency byte

// The urgencies.
const (
	AsBefore  Urgency = iota
	Regularly         // every TickEvery, for as long as the group is Busy
	AtOnce            // and then regularly
)

// TickEvery is how often all transactions of a group are looked at.
const TickEvery = 50 * time.Millisecond

// Counts are events for the metrics.
type Counts struct {
	LockWaits, TxnsCommitted, TxnsAborted uint64
}
