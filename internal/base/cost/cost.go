package cost

import (
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// OperationMicros is the fixed cost of an operation, and of every shardmap.LoadBytes of data. It is about what a read
// takes at full load, and what a write takes at each replica. Requests that share no messages take longer.
const OperationMicros = 10

// TimedMin is the shortest time that is counted. Anything quicker is a small request, and has only its fixed cost.
const TimedMin = 50 * time.Microsecond

// Micros returns the whole cost of some operations in microseconds. If the arguments are rates, so is the result.
func Micros(operations, bytes, timedMicros uint64) uint64 {
	return operations*OperationMicros + bytes*OperationMicros/shardmap.LoadBytes + timedMicros
}
