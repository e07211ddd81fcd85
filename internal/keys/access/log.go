package access

import (
	"slices"
	"sync"
	"time"
)

// Limits of a log.
const (
	logEntriesMax = 128
	logMergeAmong = 10 // the latest entries
	logMergeTime  = time.Minute
)

// Where a request was refused.
const (
	AtTop    = "toplevel"
	InMulti  = "multi"
	InScript = "lua"
	AtGRPC   = "grpc"
	AtHTTP   = "http"
	AtEtcd   = "etcd"
)

// LogEntry stands for refusals that are alike.
type LogEntry struct {
	User, Object string
	Reason       Reason
	Context      string // such as AtTop
	Count        uint64
	Last         time.Time
	Client       string // of the last one
}

// Log has the latest refusals of a node. The zero value is ready for use.
type Log struct {
	mu      sync.Mutex
	entries []LogEntry // the latest first
	counts  [reasons]uint64
}

// Add records a refusal.
func (l *Log) Add(r *Refusal, context, client string) {
	e := LogEntry{User: clip([]byte(r.User)), Object: r.Object, Reason: r.Reason, Context: context, Count: 1, Last: time.Now(), Client: client}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[r.Reason]++
	at := slices.IndexFunc(l.entries[:min(len(l.entries), logMergeAmong)], func(o LogEntry) bool {
		return o.User == e.User && o.Object == e.Object && o.Reason == e.Reason && o.Context == e.Context && e.Last.Sub(o.Last) <= logMergeTime
	})
	if at >= 0 {
		e.Count += l.entries[at].Count
		l.entries = slices.Delete(l.entries, at, at+1)
	}
	l.entries = slices.Insert(l.entries[:min(len(l.entries), logEntriesMax-1)], 0, e)
}

// Entries returns the entries, the latest first.
func (l *Log) Entries() []LogEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries)
}

// Forget removes all entries. The counts go on.
func (l *Log) Forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = nil
}

// Counts returns how many refusals there have been for each reason.
func (l *Log) Counts() map[Reason]uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	counts := make(map[Reason]uint64)
	for r := ReasonCommand; r < reasons; r++ {
		counts[r] = l.counts[r]
	}
	return counts
}
