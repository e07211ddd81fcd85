package store

import (
	"cmp"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Settings are the limits of a virtual etcd. In a request, a field that is 0 keeps its current value.
type Settings struct {
	// MaxBytes limits the total size of keys, values and history.
	MaxBytes int64 `json:"max_bytes"`
	// MaxRequestBytes limits the size of a write request.
	MaxRequestBytes int64 `json:"max_request_bytes"`
	// MaxWatches limits the number of watches at each node.
	MaxWatches int64 `json:"max_watches"`
	// MaxRate limits the calls per second at each node.
	MaxRate          int64         `json:"max_rate"`
	ProgressInterval time.Duration `json:"progress_interval_ns"`
	// MaxTxnOps is 0 unless it has been set; see TxnOpsLimit.
	MaxTxnOps int64 `json:"max_txn_ops,omitempty"`
	// KeepRevisions is how many revisions before the current one an automatic compaction keeps, or 0 if the etcd does not
	// compact itself. A request sets it to 0 with KeepAll.
	KeepRevisions int64 `json:"keep_revisions,omitempty"`
}

// KeepAll is the value of Settings.KeepRevisions with which a request turns automatic compaction off.
const KeepAll = -1

// Defaults are the settings of a new virtual etcd.
var Defaults = Settings{MaxBytes: 2 << 30, MaxRequestBytes: 3 << 19, MaxWatches: 10_000, MaxRate: 100_000, ProgressInterval: 5 * time.Second}

// Limits of Settings.
const (
	RequestBytesMax     = 4 << 20
	ProgressIntervalMin = 100 * time.Millisecond
	// TxnOpsMin is what the port's own transactions for locks and elections need.
	TxnOpsMin = 3
	// TxnOpsMax is the number of parts that the etcd port accepts in a request. An operation has two parts.
	TxnOpsMax = 64 << 10
	// txnOpsDefault is etcd's default.
	txnOpsDefault = 128
)

// TxnOpsLimit returns the limit on the compares of a transaction, and on the operations in each of its branches.
func (s Settings) TxnOpsLimit() int64 { return cmp.Or(s.MaxTxnOps, txnOpsDefault) }

// changedBy returns the settings after the request q.
func (s Settings) changedBy(q *Settings) Settings {
	s.MaxBytes = cmp.Or(q.MaxBytes, s.MaxBytes)
	s.MaxRequestBytes = cmp.Or(q.MaxRequestBytes, s.MaxRequestBytes)
	s.MaxWatches = cmp.Or(q.MaxWatches, s.MaxWatches)
	s.MaxRate = cmp.Or(q.MaxRate, s.MaxRate)
	s.ProgressInterval = cmp.Or(q.ProgressInterval, s.ProgressInterval)
	s.MaxTxnOps = cmp.Or(q.MaxTxnOps, s.MaxTxnOps)
	s.KeepRevisions = cmp.Or(q.KeepRevisions, s.KeepRevisions)
	if s.KeepRevisions == KeepAll {
		s.KeepRevisions = 0
	}
	return s
}

func (s Settings) check() error {
	switch {
	case min(s.MaxBytes, s.MaxRequestBytes, s.MaxWatches, s.MaxRate, s.MaxTxnOps, s.KeepRevisions) < 0:
		return status.Error(codes.InvalidArgument, "a limit cannot be negative")
	case s.MaxRequestBytes > RequestBytesMax:
		return status.Errorf(codes.InvalidArgument, "a request can have at most %d MiB", RequestBytesMax>>20)
	case s.ProgressInterval < ProgressIntervalMin:
		return status.Errorf(codes.InvalidArgument, "the interval of progress must be at least %v", ProgressIntervalMin)
	case s.TxnOpsLimit() < TxnOpsMin, s.TxnOpsLimit() > TxnOpsMax:
		return status.Errorf(codes.InvalidArgument, "the limit on the operations of a transaction must be from %d to %d", TxnOpsMin, TxnOpsMax)
	}
	return nil
}

func (e *etcd) runConfigure(q *Settings) (*Info, error) {
	s := e.changedBy(q)
	if err := s.check(); err != nil {
		return nil, err
	}
	e.Settings = s
	return e.runDescribe(nil)
}
