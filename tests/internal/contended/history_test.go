package contended

import (
	"testing"
	"time"
)

func TestCheckHistory(t *testing.T) {
	write := func(value int64, begin, end time.Duration) *op {
		return &op{isWrite: true, value: value, begin: begin, end: end}
	}
	read := func(value int64, begin, end time.Duration) *op { return &op{value: value, begin: begin, end: end} }
	pipeline := func(first, second *op, others ...*op) []*op {
		second.behind = first
		return append(others, first, second)
	}
	for _, row := range []struct {
		name    string
		ops     []*op
		isLegal bool
	}{
		{"reads during a write", []*op{write(1, 1, 9), read(0, 2, 3), read(1, 4, 5)}, true},
		{"a late effect", []*op{write(1, 1, never), write(2, 2, 3), read(2, 4, 5), read(1, 6, 7)}, true},
		{"a pipeline in order", pipeline(write(1, 1, 2), write(2, 1, 2), read(2, 3, 4)), true},
		{"a write within a pipeline", pipeline(write(1, 1, 4), read(2, 1, 4), write(2, 2, 3)), true},
		{"a stale read", []*op{write(1, 1, 2), read(0, 3, 4)}, false},
		{"reads that go back", []*op{write(1, 1, 9), read(1, 2, 3), read(0, 4, 5)}, false},
		{"a read of a failed write", []*op{read(1, 1, 2)}, false},
		{"a read before its write", []*op{read(1, 1, 2), write(1, 3, 4)}, false},
		{"two effects", []*op{write(1, 1, never), read(1, 2, 3), write(2, 4, 5), read(1, 6, 7)}, false},
		{"a read overtakes a write", pipeline(write(1, 1, 2), read(0, 1, 2)), false},
		{"a write overtakes a read", pipeline(read(1, 1, 2), write(1, 1, 2)), false},
		{"a write overtakes a write", pipeline(write(1, 1, 2), write(2, 1, 2), read(1, 3, 4)), false},
	} {
		if err := checkHistory(row.ops); (err == nil) != row.isLegal {
			t.Errorf("%s: got the error %v; legal: %t", row.name, err, row.isLegal)
		}
	}
}
