package limits

import "time"

// Limits of keys and values.
const (
	// KeyBytesMax limits a key, including its database prefix.
	KeyBytesMax = 65_535
	// ValueBytesMax limits a record, which holds a short string or small elements of a collection.
	ValueBytesMax = 4 << 20
	// StringBytesMax limits a string value.
	StringBytesMax = 64 << 20
	// ElementBytesMax limits an element of a collection.
	ElementBytesMax = 64 << 20
	// BrokenKeysMax limits how many values that lack a page are listed for one group. With the longest names, the list
	// still fits into a gRPC message of 4 MiB. Further values are listed once these are deleted.
	BrokenKeysMax = 100
)

// Limits of a request.
const (
	// RequestOpsMax limits the number of operations and compares.
	RequestOpsMax = 1 << 19
	// RangeKeysMax limits the keys in the ranges that a request compares, and RangesMax the ranges, of which each is in one
	// shard. Each replica counts these keys while it applies the entry. The largest listing of a script fits, with any
	// number of shards.
	RangeKeysMax = RequestOpsMax / 2
	RangesMax    = 1 << 16
	// RequestBytesMax limits the total size of keys and values.
	RequestBytesMax = 80 << 20
	// RequestResultBytesMax limits the values in the response to a read.
	RequestResultBytesMax = 68 << 20
	// ProgramResultBytesMax limits the replies of Redis commands that write. It has room for two elements, because job
	// queue scripts return a job twice.
	ProgramResultBytesMax = 2*ElementBytesMax + 4<<20
	// RequestWorkBytesMax limits the values that a request reads and writes. Without it, ten thousand
	// appends to one large value would block the group for minutes.
	RequestWorkBytesMax = 256 << 20
)

// ExtraTime returns the additional timeout for a request of the given size. It assumes that a slow disk or network
// handles 2 MiB/s.
func ExtraTime(bytes int) time.Duration { return time.Duration(bytes>>20) * 500 * time.Millisecond }

// Limits of a request into which the client merges the operations of a Batch.
const (
	MergedOpsMax = 128
	// MergedValuesMax limits the results that contain a value.
	MergedValuesMax = 16
	// MergedBytesMax limits the total size of keys and values.
	MergedBytesMax = 256 << 10
)

// Limits of a command in the log of a group. Small commands share a log entry. A command larger than PieceBytes is
// split over several entries.
const (
	// CommandOpsMax limits the number of operations and compares.
	CommandOpsMax = 1 << 21
	// CommandBytesMax limits the encoded size. It has room for ProgramResultBytesMax, plus an element in both trees of
	// a sorted set.
	CommandBytesMax = 272 << 20
	PieceBytes      = 2 << 20
)

// Limits of an entry in the log of a group.
const (
	// EntryOpsMax limits the number of operations and compares.
	EntryOpsMax = 16_384
	// EntryProgramsMax limits the requests with Redis commands that take effect together.
	EntryProgramsMax = 256
	// EntryDataBytesMax limits the total size of keys and values.
	EntryDataBytesMax = 8 << 20
	// EntryResultBytesMax limits the values in the response.
	EntryResultBytesMax = EntryBytesMax - 1<<20
	// EntryWorkBytesMax limits the values that the commands of an entry read, write and return. The last command may
	// exceed it.
	EntryWorkBytesMax = 64 << 20
	// EntryBytesMax limits the encoded size.
	EntryBytesMax = MessageBytesMax - 4<<20
)

// This compiles only if an entry has room for its data, plus 64 bytes of encoding overhead for each operation.
const _ = uint(EntryBytesMax - EntryDataBytesMax - 64*EntryOpsMax)

// Limits of messages between nodes.
const (
	// MessageBytesMax limits a gRPC message other than a request or its response. A map of 65,536 shards must fit.
	MessageBytesMax = 16 << 20
	// ReceiveBytesMax limits any gRPC message.
	ReceiveBytesMax = 304 << 20
	// AddressBytesMax limits a node's HOST:PORT.
	AddressBytesMax = 255
)

// Limits of ONCE, the Redis command that stores the reply of another command, so that a retry does not run it again.
const (
	OnceIDBytesMax    = 128
	OnceSecondsMax    = 7 * 24 * 60 * 60
	OnceReplyBytesMax = 64 << 10
	OnceDigestBytes   = 16
)

// Limits of users. Each shard map contains all users, and nodes store the map with each segment of their log.
const (
	UserNameBytesMax = 256
	// UserBytesMax limits the rules of one user.
	UserBytesMax = 64 << 10
	UsersMax     = 10_000
	// UsersBytesMax limits the names and rules of all users together.
	UsersBytesMax = 2 << 20
)

// OtherKeysMax is how many of its keys in other groups a transaction names while it waits for a lock. Further ones are
// ignored.
const OtherKeysMax = 64
