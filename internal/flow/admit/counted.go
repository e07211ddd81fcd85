package admit

import (
	"log/slog"
	"math"
)

// NewCounted returns a gate for a server that is embedded in another program, where the heap says nothing about its
// clients. Large work waits while the function usedBytes returns more than the limit. No request is too large to run
// alone. The gate's budget is four times the limit, so Gate.Share(4) returns the limit.
func NewCounted(limit int, usedBytes func() int, logger *slog.Logger) *Gate {
	const peak = min(math.MaxInt, 1<<50)
	limit = min(limit, peak/4)
	budget := Budget{Bytes: 4 * limit, Peak: peak}
	heap := countedHeap{usedBytes: usedBytes, scale: float64(budget.ceiling()) / float64(limit)}
	return New(Options{Budget: budget, Heap: heap, Logger: logger})
}

// countedHeap scales a counter so that its limit is the ceiling of the gate.
type countedHeap struct {
	usedBytes func() int
	scale     float64
}

func (h countedHeap) Bytes() int { return int(float64(h.usedBytes()) * h.scale) }

func (countedHeap) Collect() {}
