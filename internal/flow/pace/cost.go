package pace

import "time"

// Cost is an amount of work. Its unit is the work of reading one byte from the store. Costs are rough estimates, and the
// controller makes up for their errors.
type Cost int64

// Rate is a Cost for each second. The zero value means no limit.
type Rate int64

const (
	// Floor is the lowest rate of a node. It is enough to read 16 MiB a second, or to write 4 MiB, in large records.
	Floor Rate = 16 << 20

	// recordCost is the cost of reading a record, apart from its bytes.
	recordCost = 128
	// streamFactor and writeFactor are the costs of a byte that is sent or stored, for records of a usual size.
	streamFactor = 2
	writeFactor  = 4
)

// Read returns the cost of reading records that have the given size in total.
func Read(records, bytes int) Cost { return Cost(records)*recordCost + Cost(bytes) }

// Stream returns the cost of reading data and sending it, or of receiving data and writing it straight to a file.
func Stream(bytes int) Cost { return streamFactor * Cost(bytes) }

// Write returns the cost of storing data by way of the log.
func Write(bytes int) Cost { return writeFactor * Cost(bytes) }

// timeFor returns how long some work takes at the rate, which must not be zero. The result is at most waitMax.
func (r Rate) timeFor(c Cost) time.Duration {
	return time.Duration(min(float64(c)/float64(r), waitMax.Seconds()) * float64(time.Second))
}

// lower returns the stricter of two limits.
func lower(a, b Rate) Rate {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}
