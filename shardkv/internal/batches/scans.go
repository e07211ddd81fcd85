package batches

import (
	"fmt"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/cursors"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides how many keys SCAN returns inside a program (a Redis script or transaction). A step is one call of SCAN.
// The first attempt returns all keys in one step, because each further step runs the program again, and programs may rely on
// one step. If the program is then refused, it runs again, and SCAN returns pages as it does outside programs. The cursor
// records that, so the later steps of the scan skip the first attempt.

// StepsMax limits the steps of SCAN in one program, which runs again from its beginning for each of them.
const StepsMax = 16

// TooManyStepsText refuses a program that needs more steps.
var TooManyStepsText = fmt.Sprintf("the keys are too many for one script, which can take only %d steps of SCAN: "+
	"return the cursor, and go on with another call", StepsMax)

// pageSize is how many keys the SCANs of a program return.
type pageSize uint8

const (
	allAtOnce pageSize = iota
	// byCount returns up to COUNT keys, and more after a lost cursor; see shardscan.Walk.FirstShardKeys.
	byCount
	// strictlyByCount never exceeds COUNT.
	strictlyByCount
)

// scans is the state of a program's SCANs.
type scans struct {
	size pageSize
	// pages holds the steps that were listed. They outlast conflicts, because a scan may miss new keys, and the program
	// checks that each key still exists.
	pages map[stepKey]keyspace.NamePage
	// exceedsCount is true if a SCAN has got more keys than its COUNT at the current size.
	exceedsCount bool
	// ownKeys is the length of Program.Keys before the first SCAN.
	ownKeys int
}

// stepKey identifies a step in all runs of a program. Each run has a guard of its own, so the user takes its place.
type stepKey struct {
	step keyspace.Step
	user string
}

func keyOf(step keyspace.Step) (key stepKey) {
	if checker, ok := step.Guard.(*access.Checker); ok {
		key.user = checker.User.Name
	}
	key.step = step
	key.step.Guard = nil
	return key
}

// FilterOf returns the filter that hides what the user of a step may not read, or nil.
func FilterOf(step keyspace.Step) shardscan.Filter {
	checker, ok := step.Guard.(*access.Checker)
	if !ok {
		return nil
	}
	db, _ := keyname.Split([]byte(step.Prefix))
	return readableKeys{checker.User, db}
}

// readableKeys implements shardscan.Filter.
type readableKeys struct {
	user *access.User
	db   int
}

func (k readableKeys) Shows(name []byte) bool { return k.user.May(catalog.Read, k.db, name) }

func (k readableKeys) Skip(name []byte) []byte {
	next, _ := k.user.NextReadable(k.db, name)
	return next
}

// page returns the keys for a step, if they were listed.
func (p *Program) page(step keyspace.Step) (page keyspace.NamePage, known bool) {
	if p.scans == nil {
		p.scans = &scans{pages: make(map[stepKey]keyspace.NamePage), ownKeys: len(p.Keys)}
	}
	if p.TakesStep(step) {
		page, known = p.scans.pages[keyOf(step)]
	} else {
		page.Names, known = p.Listings[step.Prefix]
		page.IsFirst = true
	}
	if len(page.Names) > step.Count {
		p.scans.exceedsCount = true
	}
	return page, known
}

// TakesStep reports whether a step gets a page instead of all keys.
func (p *Program) TakesStep(step keyspace.Step) bool {
	return p.scans.size != allAtOnce || cursors.IsFromScript(step.Cursor)
}

// MayFinishShards reports whether a step with a lost cursor may exceed its COUNT.
func (p *Program) MayFinishShards() bool { return p.scans.size != strictlyByCount }

// HasRoomForStep reports whether the program may take another step.
func (p *Program) HasRoomForStep() bool { return len(p.scans.pages) < StepsMax }

// SetPage records the page of a step for the program's next runs.
func (p *Program) SetPage(step keyspace.Step, page keyspace.NamePage) {
	p.scans.pages[keyOf(step)] = page
}

// TakeSteps makes the program's SCANs take steps, because a listing is too large. It returns false if the steps
// cannot get smaller.
func (p *Program) TakeSteps() bool {
	p.scans.exceedsCount = true
	return p.ShrinkScans()
}

// ShrinkScans prepares a refused program to run again with fewer keys from SCAN. It returns false if no SCAN has returned
// more keys than it was asked for.
func (p *Program) ShrinkScans() bool {
	s := p.scans
	if s == nil || !s.exceedsCount || s.size == strictlyByCount {
		return false
	}
	if s.size == allAtOnce {
		s.size = byCount
	} else {
		s.size = strictlyByCount
	}
	s.exceedsCount = false
	clear(s.pages)
	p.Listings, p.ReadsSnapshot = nil, false
	p.MissingMemoryBytes = 0
	p.ForgetKeys(s.ownKeys)
	return true
}

// RunWalk sends the requests of a walk until its page is complete. It calls the function done exactly once; failure is nil
// on success.
func RunWalk(send SendFunc, m *shardmap.Map, w *shardscan.Walk, done func(failure *flotillav1.Response)) {
	requests := w.Requests(m)
	if len(requests) == 0 {
		done(nil)
		return
	}
	sendAll(send, requests, func(responses []*flotillav1.Response, err error) {
		if err == nil {
			err = w.Add(responses)
		}
		if err != nil {
			done(ListingFailed(err))
			return
		}
		RunWalk(send, m, w, done)
	})
}

// sendAll sends reads concurrently, and calls the function done with their responses or with one of their errors.
func sendAll(send SendFunc, requests []*flotillav1.Request, done func([]*flotillav1.Response, error)) {
	var mu sync.Mutex // mu guards the three variables below.
	responses := make([]*flotillav1.Response, len(requests))
	unanswered := len(requests)
	var failure error
	for i, q := range requests {
		q.TimeoutMs = CrossGroupTimeoutMs
		send(q, func(r *flotillav1.Response, err error) {
			mu.Lock()
			responses[i] = r
			if err != nil {
				failure = err
			}
			unanswered--
			isLast := unanswered == 0
			mu.Unlock()
			if isLast {
				done(responses, failure)
			}
		})
	}
}
