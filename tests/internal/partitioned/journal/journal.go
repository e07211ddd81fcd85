// Package journal is the record that each process of a partitioned service keeps for its test. A journal is a file with
// one event in each line, as JSON. Nothing is buffered, so it is complete after kill -9.
//
// The package is also compiled into earlier releases, so it imports only the standard library.
package journal

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"time"
)

// Kind says what has happened.
type Kind string

// These are the events of a worker.
const (
	// Joined means that the worker is in the tables of all its sets.
	Joined Kind = "joined"
	// Ready means that Worker.Ready has succeeded for the first time. A worker of release 0.6.0 is ready when it has joined.
	Ready Kind = "ready"
	// Loading means that the function open was called, and Opened that it is about to succeed.
	Loading Kind = "loading"
	Opened  Kind = "opened"
	// Closed means that a partition's context has ended.
	Closed Kind = "closed"
	// Drained means that Worker.Drain has returned.
	Drained Kind = "drained"
)

// These are the events of a caller. Each is written when the call has ended.
const (
	Read      Kind = "read"
	Increment Kind = "increment"
)

// Partition names a partition among those of all sets.
type Partition struct {
	Set string
	ID  int
}

// Event is a line of a journal. All processes run on one machine, so their times can be compared.
type Event struct {
	Kind    Kind
	Process string
	At      time.Time

	Partition Partition `json:",omitzero"`
	// Token is the fencing token of the holder that has written the event, or has answered the call.
	Token uint64 `json:",omitzero"`
	// HeldAt is a time after which that holder's context was found not to have ended, or zero.
	HeldAt time.Time `json:",omitzero"`
	// Loaded has the counters with which a partition was opened.
	Loaded map[string]int `json:",omitzero"`

	// Key is the counter of a call, and Value the answer.
	Key   string        `json:",omitzero"`
	Value int           `json:",omitzero"`
	Took  time.Duration `json:",omitzero"`
	// Err is why a call or a drain has failed. Code is the gRPC code of such a call.
	Err  string `json:",omitzero"`
	Code string `json:",omitzero"`
}

// Writer appends to the journal of a process. It is safe for concurrent use.
type Writer struct {
	Process string
	File    *os.File
}

// Add sets an event's process and time, and writes it. It panics if that fails, because a gap would mislead the test.
func (w Writer) Add(e Event) {
	e.Process, e.At = w.Process, time.Now()
	if err := json.NewEncoder(w.File).Encode(e); err != nil {
		panic(err)
	}
}

// Reader follows a journal that may still grow.
type Reader struct {
	File *os.File
	// partial is the beginning of a line that is still being written.
	partial []byte
}

// Next returns the events that were added since its last call.
func (r *Reader) Next() (events []Event, _ error) {
	added, err := io.ReadAll(r.File)
	if err != nil {
		return nil, err
	}
	text := append(r.partial, added...)
	end := bytes.LastIndexByte(text, '\n') + 1
	r.partial = text[end:]
	for line := range bytes.Lines(text[:end]) {
		var e Event
		if err := json.Unmarshal(line, &e); err != nil {
			return nil, err
		}
		events = append(events, e)
	}
	return events, nil
}
