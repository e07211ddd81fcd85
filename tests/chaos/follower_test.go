//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
)

// follower is a client that watches counters, not a Raft follower. It must receive every value of every counter exactly
// once and in order, unless the watch reports a reset. It repeatedly closes and resumes the watch, like an application
// that restarts.
type follower struct {
	// prefix is the common prefix of the counters' keys.
	prefix string

	// mu guards the fields below.
	mu       sync.Mutex
	keys     map[string]counterState
	shards   map[int]shardState
	resets   int
	events   int
	problems []string
}

// counterState is the last known state of a counter.
type counterState struct {
	value int64
	shard int
	// reported is true if the watch has reported the counter since the shard's last reset.
	reported bool
}

type shardState struct {
	// version is the latest version that the watch has reported.
	version uint64
	// resending is true while the watch resends the shard's keys.
	resending bool
}

// eventsPerWatch is the number of events after which the watch is closed and resumed.
const eventsPerWatch = 150

func newFollower(prefix string) *follower {
	return &follower{prefix: prefix, keys: make(map[string]counterState), shards: make(map[int]shardState)}
}

// work watches until ctx ends.
func (f *follower) work(ctx context.Context, c *client.Client) {
	startOption := client.WithState()
	for ctx.Err() == nil {
		w, err := c.WatchPrefix(ctx, f.prefix, startOption)
		if err == nil {
			err = f.follow(ctx, w)
			startOption = client.FromToken(w.Token())
			err = errors.Join(err, w.Close())
		}
		if err != nil && ctx.Err() == nil {
			f.mu.Lock()
			f.problems = append(f.problems, fmt.Sprintf("the watch of %s* has ended: %v", f.prefix, err))
			f.mu.Unlock()
			return
		}
	}
}

func (f *follower) follow(ctx context.Context, w *client.Watcher) error {
	for range eventsPerWatch {
		e, err := w.Next(ctx)
		if err != nil {
			return err
		}
		f.mu.Lock()
		if problem := f.handle(&e); problem != "" {
			f.problems = append(f.problems, fmt.Sprintf("the watch of %s* reported %v %q = %q, shard %d version %d: %s", f.prefix, e.Kind, e.Key, e.Value, e.Shard, e.Version, problem))
		}
		f.mu.Unlock()
	}
	return nil
}

// handle processes an event. It returns what is wrong with the event, or "".
func (f *follower) handle(e *client.Event) (problem string) {
	f.events++
	s := f.shards[e.Shard]
	switch e.Kind {
	case client.EventReset:
		if e.Version < s.version {
			problem = fmt.Sprintf("it had already reported version %d", s.version)
		}
		f.resets++
		f.shards[e.Shard] = shardState{version: e.Version, resending: true}
		for name, k := range f.keys {
			if k.shard == e.Shard {
				k.reported = false
				f.keys[name] = k
			}
		}
		return problem
	case client.EventComplete:
		for name, k := range f.keys {
			if k.shard == e.Shard && !k.reported {
				problem = fmt.Sprintf("%s is missing, its last value was %d", name, k.value)
			}
		}
		f.shards[e.Shard] = shardState{version: s.version}
		return problem
	case client.EventPut:
	default:
		return "no client deletes counters"
	}
	value, err := strconv.ParseInt(string(e.Value), 10, 64)
	previous := f.keys[e.Key]
	f.keys[e.Key] = counterState{value, e.Shard, true}
	switch {
	case err != nil:
		return err.Error()
	case s.resending && (value < previous.value || e.Version > s.version):
		return fmt.Sprintf("its last value was %d, and the keys are those of version %d", previous.value, s.version)
	case s.resending:
		return ""
	case e.Version <= s.version:
		problem = fmt.Sprintf("it had already reported version %d", s.version)
	case value != previous.value+1:
		problem = fmt.Sprintf("its last value was %d", previous.value)
	}
	f.shards[e.Shard] = shardState{version: e.Version}
	return problem
}

// check waits until the follower has received the stored values, and returns all problems.
func (f *follower) check(ctx context.Context, get getter, keys []string) []string {
	for _, key := range keys {
		err := withRetries(ctx, func() error {
			text, err := get(ctx, key)
			value, parseErr := strconv.ParseInt("0"+text, 10, 64)
			f.mu.Lock()
			defer f.mu.Unlock()
			if last := f.keys[key].value; len(f.problems) == 0 && (err != nil || parseErr != nil || value != last) {
				return fmt.Errorf("%s is %q (%v), but the last value that its watch reported is %d", key, text, err, last)
			}
			return nil
		})
		if err != nil {
			return []string{err.Error()}
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.problems
}

// TestFollowerNotices checks that the follower accepts correct events and
// recognizes wrong ones.
func TestFollowerNotices(t *testing.T) {
	put := func(key string, version uint64, value string) client.Event {
		return client.Event{Kind: client.EventPut, Shard: 3, Version: version, Key: key, Value: []byte(value)}
	}
	reset := func(version uint64) client.Event {
		return client.Event{Kind: client.EventReset, Shard: 3, Version: version}
	}
	complete := func(version uint64) client.Event {
		return client.Event{Kind: client.EventComplete, Shard: 3, Version: version}
	}
	initialEvents := []client.Event{reset(4), put("a", 4, "7"), complete(4), put("a", 9, "8"), put("b", 10, "1")}
	for _, test := range []struct {
		name   string
		events []client.Event
		valid  bool
	}{
		{"goes on", []client.Event{put("b", 12, "2"), put("a", 13, "9")}, true},
		{"is reset", []client.Event{reset(20), put("b", 11, "2"), put("a", 15, "11"), complete(20), put("a", 21, "12")}, true},
		{"is reset in the midst of a reset", []client.Event{reset(20), put("b", 11, "2"), reset(22), put("b", 21, "3"), put("a", 15, "11"), complete(22)}, true},
		{"a change is missing", []client.Event{put("a", 12, "10")}, false},
		{"a change comes twice", []client.Event{put("b", 10, "1")}, false},
		{"a value comes twice", []client.Event{put("b", 12, "1")}, false},
		{"an older version", []client.Event{put("b", 9, "2")}, false},
		{"a reset into the past", []client.Event{reset(8)}, false},
		{"an older value after a reset", []client.Event{reset(20), put("a", 4, "7")}, false},
		{"a key is gone after a reset", []client.Event{reset(20), put("a", 9, "8"), complete(20)}, false},
		{"a key of the future in a reset", []client.Event{reset(20), put("a", 21, "9")}, false},
		{"a deletion", []client.Event{{Kind: client.EventDelete, Shard: 3, Version: 12, Key: "a"}}, false},
	} {
		f := newFollower("")
		problems := ""
		for _, e := range append(initialEvents[:len(initialEvents):len(initialEvents)], test.events...) {
			problems += f.handle(&e)
		}
		if (problems == "") != test.valid {
			t.Errorf("%s: %q", test.name, problems)
		}
	}
}
