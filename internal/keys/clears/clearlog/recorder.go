package clearlog

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
)

const (
	// heldFor is how long a record counts against the limits below, unless its delivery takes longer.
	heldFor = time.Minute
	// sourceRecordsMax limits the records with the same user, host and range. Further clears are merged into the latest.
	sourceRecordsMax = 5
	// userRecordsMax limits the records of one user. Further ranges share a record of the kind clears.Several. Clears of
	// whole databases and etcds may make as many records again.
	userRecordsMax = 32
	// recordsMax limits all records. Further clears share such a record without a user.
	recordsMax = 256

	// ReportMax is the most records that a report has.
	ReportMax = recordsMax + 1

	// reportPause is the least time between two reports.
	reportPause = 250 * time.Millisecond
	// extensionsEvery is how often records that have only been extended are logged and reported again.
	extensionsEvery = 10 * time.Second
)

// Options connects a Recorder with its node. All are required. Only Report may block.
type Options struct {
	// Clock returns the cluster's time in Unix milliseconds; see ClockOf.
	Clock func() int64
	// ShareMoment raises the hybrid logical time (moment) that the node's own clients send with requests, and returns it.
	ShareMoment func(moment int64) int64
	// Report passes records to the config group. It is repeated if it fails.
	Report func(context.Context, []clears.Clear) error
	Logger *slog.Logger
}

// Recorder keeps the audit trail of clears, which are deletions of a range of keys, such as FLUSHDB. It logs each with its
// user and a time to which a backup can be restored to undo it, and reports it to the config group. Its methods are safe for
// concurrent use, and only Run blocks. Begin and Record do nothing on a nil Recorder.
type Recorder struct {
	options Options
	// wake signals a record that is new, or has its first change since its delivery.
	wake chan struct{}

	mu sync.Mutex // mu guards records and their fields.
	// records is sorted by age, oldest first.
	records []*record
}

// Handle passes a Recorder through the options of a public package, without making its methods public. The zero value
// has none.
type Handle struct{ recorder *Recorder }

// HandleOf wraps a recorder.
func HandleOf(r *Recorder) Handle { return Handle{r} }

// RecorderOf returns the recorder of a handle, or nil.
func RecorderOf(h Handle) *Recorder { return h.recorder }

type record struct {
	clears.Clear
	createdAt time.Time
	// reported is the state that the config group has, and logged the one in the log.
	reported, logged clears.Clear
}

// NewRecorder returns a recorder. It reports nothing until Run is called.
func NewRecorder(o Options) *Recorder { return &Recorder{options: o, wake: make(chan struct{}, 1)} }

// Begin returns the restore time for a clear that this node is about to send to the groups for its Redis or etcd port. All
// writes that the node sends afterwards get a later moment (hybrid logical timestamp).
func (r *Recorder) Begin() (before int64) {
	if r == nil {
		return 0
	}
	before = r.TimeBefore(r.options.ShareMoment(0), 0 /* began */)
	r.options.ShareMoment(before + 1)
	return before
}

// TimeBefore is like Begin, for a clear that has arrived at the leader of a group. The caller must raise the group's moment
// beyond it first. seen is the group's moment, or a later one of the request. began is the time that the client proposes, or
// 0.
func (r *Recorder) TimeBefore(seen, began int64) int64 {
	return timeBefore(r.options.Clock(), seen, began)
}

// RecordWhole records a clear that no other node records.
func (r *Recorder) RecordWhole(s clears.Source, before int64) {
	r.Record(clears.Clear{Source: s, ID: before, Before: before})
}

// Record records a clear, or one of its requests. It ignores c.Last.
func (r *Recorder) Record(c clears.Clear) {
	if r == nil {
		return
	}
	c.Source, c.Last = c.Source.Bounded(), 0
	if added, isNew := r.add(c, r.options.Clock()); isNew {
		r.options.Logger.Info("a client clears keys", attributesOf(added)...)
	}
}

// add finds or creates the record for a clear, and returns its state. now is the cluster's time.
func (r *Recorder) add(c clears.Clear, now int64) (_ clears.Clear, isNew bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.dropOld()
	held, c := r.find(c)
	if held == nil {
		r.records = append(r.records, &record{Clear: c, createdAt: time.Now(), logged: c})
		wakeup.Send(r.wake)
		return c, true
	}
	old, hadChanged := held.Clear, held.hasChanged()
	held.Before = min(held.Before, c.Before)
	if c.ID == 0 || c.ID != held.ID {
		held.Last = max(held.Last, now)
	}
	if held.Clear != old && (!hadChanged || held.Before != old.Before) {
		wakeup.Send(r.wake)
	}
	return held.Clear, false
}

func (r *Recorder) dropOld() {
	now := time.Now()
	r.records = slices.DeleteFunc(r.records, func(x *record) bool { return now.Sub(x.createdAt) >= heldFor && !x.hasChanged() })
}

// find returns the record that a clear extends, or nil if it gets a new one. It also returns the clear as the limits
// allow it to be recorded.
func (r *Recorder) find(c clears.Clear) (*record, clears.Clear) {
	var latest *record
	ofSource, ofUser := 0, 0
	for _, x := range r.records {
		if x.User == c.User {
			ofUser++
		}
		if x.Source != c.Source {
			continue
		}
		if x.ID == c.ID && (c.ID != 0 || c.Kind == clears.Several || c.Before-max(x.Before, x.Last) <= clears.GapMax) {
			return x, c
		}
		latest = x
		ofSource++
	}
	// A flood of small clears must not hide the flush of a whole database by the same user.
	isFull := (ofUser >= userRecordsMax && !c.IsWhole()) || ofUser >= 2*userRecordsMax || len(r.records) >= recordsMax
	several := clears.Clear{Source: clears.Source{Range: clears.Range{Kind: clears.Several}}, Before: c.Before}
	switch {
	case ofSource >= sourceRecordsMax, isFull && latest != nil:
		return latest, c
	case len(r.records) >= recordsMax && c.Source != several.Source:
		return r.find(several)
	case isFull && c.Kind != clears.Several:
		several.User = c.User
		return r.find(several)
	}
	return nil, c
}

// Run reports new and changed records until ctx ends. It has no timer while there are none.
func (r *Recorder) Run(ctx context.Context) {
	retries := backoff.Backoff{First: reportPause, Max: 5 * time.Second}
	var extensionsDue <-chan time.Time
	for failures := 0; ; {
		withExtensions := false
		select {
		case <-r.wake:
		case <-extensionsDue:
			withExtensions, extensionsDue = true, nil
		case <-ctx.Done():
			r.logExtensions()
			return
		}
		if withExtensions {
			r.logExtensions()
		}
		err := r.report(ctx, withExtensions)
		if extensionsDue == nil && r.hasChanges() {
			extensionsDue = time.After(extensionsEvery)
		}
		failures++
		if err == nil {
			failures = 0
		} else {
			wakeup.Send(r.wake)
		}
		tick.Sleep(ctx, retries.Delay(failures)) // The next turn notices if ctx has ended.
	}
}

// report sends the records that are new or have an earlier time, and optionally those that have only been extended.
func (r *Recorder) report(ctx context.Context, withExtensions bool) error {
	var records []*record
	var states []clears.Clear
	r.mu.Lock()
	for _, x := range r.records {
		if x.Clear != x.reported && (withExtensions || x.Before != x.reported.Before) {
			records, states = append(records, x), append(states, x.Clear)
		}
	}
	r.mu.Unlock()
	if len(states) == 0 {
		return nil
	}
	if err := r.options.Report(ctx, states); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, x := range records {
		x.reported = states[i]
	}
	return nil
}

func (r *Recorder) hasChanges() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.records, (*record).hasChanged)
}

// hasChanged reports whether the config group or the log lacks the record's latest state.
func (x *record) hasChanged() bool { return x.Clear != x.reported || x.Clear != x.logged }

// logExtensions logs the records that have changed since their last line.
func (r *Recorder) logExtensions() {
	var changed []clears.Clear
	r.mu.Lock()
	for _, x := range r.records {
		if x.Clear != x.logged {
			x.logged = x.Clear
			changed = append(changed, x.Clear)
		}
	}
	r.mu.Unlock()
	for _, c := range changed {
		r.options.Logger.Info("a client has sent more requests to clear keys", attributesOf(c)...)
	}
}

func attributesOf(c clears.Clear) []any {
	all := []any{"user", c.User, "host", c.Host, "in", c.Subject(), "keys", c.Summary()}
	if names := c.Names(); names != "" {
		all[len(all)-1] = names
	}
	all = append(all, "restore_at", clears.TimeText(c.Before))
	if c.Last != 0 {
		all = append(all, "last_request", clears.TimeText(c.Last))
	}
	return all
}
