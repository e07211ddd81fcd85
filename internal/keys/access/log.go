package access

import (
	"slices"
	"sync"
	"time"
)

const (
	// logEntriesMax is the capacity of a Log. The oldest entries are dropped.
	logEntriesMax = 128
	// A refusal is merged into a matching entry if that is among the newest logMergeEntries entries and not older than
	// logMergeTime.
	logMergeEntries = 10
	logMergeTime    = time.Minute
)

// The contexts in which a request can be refused.
const (
	ContextTopLevel = "toplevel"
	ContextMulti    = "multi"
	ContextScript   = "lua"
	ContextGRPC     = "grpc"
	ContextHTTP     = "http"
	ContextEtcd     = "etcd"
)

// LogEntry aggregates refusals with the same user, object, reason and context.
type LogEntry struct {
	User, Object string
	Reason       Reason
	// Context says where the requests were refused, such as ContextTopLevel.
	Context string
	Count   uint64
	Last    time.Time
	// Client describes the client that was refused most recently.
	Client string
}

// Log records the recent refusals of a node. The zero value is ready for use.
type Log struct {
	mu sync.Mutex
	// entries is ordered from newest to oldest.
	entries []LogEntry
	counts  [reasonCount]uint64
}

// Add records a refusal.
func (l *Log) Add(r *Refusal, context, client string) {
	e := LogEntry{User: truncateName([]byte(r.User)), Object: r.Object, Reason: r.Reason, Context: context, Count: 1, Last: time.Now(), Client: client}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[r.Reason]++
	i := slices.IndexFunc(l.entries[:min(len(l.entries), logMergeEntries)], func(o LogEntry) bool {
		return o.User == e.User && o.Object == e.Object && o.Reason == e.Reason && o.Context == e.Context && e.Last.Sub(o.Last) <= logMergeTime
	})
	if i >= 0 {
		e.Count += l.entries[i].Count
		l.entries = slices.Delete(l.entries, i, i+1)
	}
	l.entries = slices.Insert(l.entries[:min(len(l.entries), logEntriesMax-1)], 0, e)
}

// Entries returns the entries, newest first.
func (l *Log) Entries() []LogEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries)
}

// Forget removes all entries. It does not reset Counts.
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
	for r := ReasonCommand; r < reasonCount; r++ {
		counts[r] = l.counts[r]
	}
	return counts
}
