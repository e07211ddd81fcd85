package leader

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Now is the time and the Raft status at which a step runs.
type Now struct {
	Time time.Time
	Term raft.Term
	// IsLeader is true if this replica believes that it is the leader.
	IsLeader bool
}

// Input is an event for Group.Step: a value of one of the types below.
type Input interface{ isInput() }

// input is embedded in every Input type. Its byte keeps each such type from consisting of a single pointer. One
// pointer-shaped input would make escape analysis move all the others to the heap.
type input struct{ _ byte }

func (input) isInput() {}

// Inputs about one request.
type (
	// RequestArrived submits a new request.
	RequestArrived struct {
		input
		Request *Request
		// Command is the decoded Request.Command. Step does not retain its keys and values.
		Command machine.Command
		// OtherShards lists the request's shards besides Request.Shard. It is needed only while shards move.
		OtherShards []shardmap.ShardID
	}

	// RequestExpired reports that a request has timed out.
	RequestExpired struct {
		input
		Request   *Request
		HasQuorum bool
		// HasGrace is true if the client allows extra time for a program that has started and is not blocked on a
		// lock. Step then leaves such a program unanswered, as long as the group has a quorum.
		HasGrace bool
		// KeepsProposed is true if a write that may take effect should go on waiting for its outcome.
		KeepsProposed bool
	}

	// RequestEnded reports that the caller has answered a request itself, so that the group can drop it.
	RequestEnded struct {
		input
		Request *Request
	}

	// LockFound says that a read needs a key that is locked in its view of the store.
	LockFound struct {
		input
		Request *Request
		// Lock is the result of Group.LockOn. If it is nil, the read is retried at the next tick.
		Lock *machine.Intent
		// IsSingleKey is true if the read needs only the locked key.
		IsSingleKey bool
		// Keys has all keys that the read is known to need.
		Keys []machine.TxnPart
	}

	// ViewTaken reports that a read has a new view after LockFound, so that it need not hold back locks any longer.
	ViewTaken struct {
		input
		Request *Request
	}

	// ReadIndexConfirmed answers a request in Output.Confirmations.
	ReadIndexConfirmed struct {
		input
		Request *Request
		Err     error
	}
)

// Inputs about the log and other groups.
type (
	// ProposalApplied answers a Proposal.
	ProposalApplied struct {
		input
		Subject Subject
		// Result is nil if Err is set.
		Result *machine.Answer
		Err    error
	}

	// EntriesCommitted reports the changes of a commit. It must be passed in before the ProposalApplied inputs of the same
	// entries, and before readers can see the commit. It sets only Output.TickUrgency, so it is safe to pass in from the
	// state machine's goroutine.
	EntriesCommitted struct {
		input
		Changes *machine.TxnChanges
	}

	// ReplyReceived answers a Message.
	ReplyReceived struct {
		input
		Message Message
		// Reply is nil if the message has failed or was refused.
		Reply *Reply
	}

	// Tick drives the timers of transactions; see Output.TickUrgency.
	Tick struct{ input }
)

// Inputs about programs, the lists of Redis commands that the leader runs in batches.
type (
	// BatchInterrupted lists the programs of a running batch that could not finish. Step adds those that can simply run
	// again to Batch.Retries.
	BatchInterrupted struct {
		input
		Batch    *Batch
		Programs []UnfinishedProgram
	}

	// BatchRan reports that a batch has run. If none of Command, HasConflict and Err is set, the programs in Batch.DonePrograms have
	// already taken effect: they were committed by a transaction across groups, or needed no log entry.
	BatchRan struct {
		input
		Batch *Batch
		// Entry has the reads, changes and replies of the programs in Batch.DonePrograms.
		Entry *machine.ProgramBatch
		// Command is the encoded Entry. It is set if Entry is to be proposed in this group.
		Command []byte
		// Urgent is true if Command must take effect even when the disks are full.
		Urgent bool
		// HasConflict is true if a transaction across groups has failed because a key had changed.
		HasConflict bool
		Err         error
		// IsPermanent is true if retrying the same batch would fail with Err again. A single program may be the cause.
		IsPermanent bool
	}

	// RequestResumed resubmits a Suspended program, or a read that turned out to need keys of other groups.
	RequestResumed struct {
		input
		Request *Request
	}

	// PubSubSent reports that the pub/sub messages of a batch have been sent; see Output.BatchesToPublish.
	PubSubSent struct {
		input
		Batch *Batch
	}

	// PubSubDelivered reports that the pub/sub messages of a program have been delivered.
	PubSubDelivered struct {
		input
		Request *Request
	}
)

// Inputs about shards that move.
type (
	// MovesChecked releases the requests whose shard has arrived, or whose throttling delay is over; see
	// Group.NextMovesCheck.
	MovesChecked struct{ input }

	// Activation reports the progress of the Activate entry, with which the group starts to serve an imported shard.
	Activation struct {
		input
		Shard shardmap.ShardID
		Stage Stage
	}

	// PageCopied reports that the target of a move has pulled a page of the shard, and maybe further ones. Touches is the
	// number of changes that they cover. CaughtUp is true if no change follows them.
	PageCopied struct {
		input
		Shard    shardmap.ShardID
		Move     machine.MigrationID
		Touches  int
		CaughtUp bool
		// FurtherPages counts the pages after the first.
		FurtherPages int
		// IsAhead is true if the target has not applied all earlier pages.
		IsAhead bool
	}
)

// Output is what the caller has to do after a step, in the order of the fields.
type Output struct {
	// Proposals must be proposed in order.
	Proposals []Proposal
	// BatchesToPublish lists committed batches with pub/sub messages. The caller sends the messages of Batch.DonePrograms, and passes in
	// PubSubSent. After delivery it passes in PubSubDelivered for each program that has HasMessages set.
	BatchesToPublish []*Batch
	Answers          []Answer
	// ReadyRequests lists the reads and drains that the caller can carry out now.
	ReadyRequests []*Request
	// Confirmations lists requests that wait for a read index. The caller passes in ReadIndexConfirmed for each.
	Confirmations []*Request
	Messages      []Message
	// EndedBatches lists finished batches, whose resources the caller can free.
	EndedBatches []*Batch
	// BatchesToRun lists the batches to run. The caller must pass in BatchRan for each.
	BatchesToRun []*Batch

	TickUrgency Urgency
	// CheckMoves is true if the result of NextMovesCheck may have changed.
	CheckMoves bool
	Counts     Counts
}

// Reset empties an output, and keeps its memory.
func (o *Output) Reset() {
	*o = Output{
		Proposals: cleared(o.Proposals), BatchesToPublish: cleared(o.BatchesToPublish), Answers: cleared(o.Answers),
		ReadyRequests: cleared(o.ReadyRequests), Confirmations: cleared(o.Confirmations), Messages: cleared(o.Messages),
		EndedBatches: cleared(o.EndedBatches), BatchesToRun: cleared(o.BatchesToRun),
	}
}

func cleared[T any](items []T) []T {
	clear(items)
	return items[:0]
}

// Proposal is a command for the group's log. Its result comes back as ProposalApplied.
type Proposal struct {
	Command []byte
	// Urgent is true if the command must not be refused because of load or lack of disk space.
	Urgent  bool
	Subject Subject
}

// Subject receives the result of a proposal. It is a *Request, a *Batch, or a type that is private to this package.
type Subject interface {
	applied(g *Group, a *machine.Answer, err error)
}

// Urgency says when a group needs a Tick.
type Urgency byte

// The urgencies.
const (
	TicksUnchanged Urgency = iota
	// TickRegularly asks for a Tick at intervals of TickInterval, for as long as the group is busy.
	TickRegularly
	// TickAtOnce asks for an immediate Tick, followed by regular ones.
	TickAtOnce
)

// TickInterval is the interval at which all transactions of a group are checked.
const TickInterval = 50 * time.Millisecond

// Counts are events for the metrics.
type Counts struct {
	LockWaits, TxnsCommitted, TxnsAborted, TxnBundles uint64
}
