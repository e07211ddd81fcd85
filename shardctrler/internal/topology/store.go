package topology

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// RecordWriter receives the records that an entry has changed.
type RecordWriter interface {
	Set(key, value []byte)
	Delete(key []byte)
}

// ApplyEntry applies the encoded commands of one log entry. It returns the new state, stores the records that
// changed, and puts the result of each command into results. An error means that a command cannot be read, usually
// because a newer release has written it. Then the node must stop: if it skipped the command, its state would differ
// from that of the other replicas.
func (s *State) ApplyEntry(w RecordWriter, index raft.Index, stamp int64, encoded [][]byte, results []any) (*State, error) {
	commands := make([]Command, len(encoded))
	for i, b := range encoded {
		c, err := DecodeCommand(b)
		if err != nil {
			return nil, fmt.Errorf("command %d of entry %d cannot be read: %w", i, index, err)
		}
		commands[i] = c
	}
	next, answers, changed := apply(s, index, stamp, commands)
	copy(results, answers)
	for _, key := range changed {
		if value, ok := next.record(key); ok {
			w.Set(key.encode(), value)
		} else {
			w.Delete(key.encode())
		}
	}
	return next, nil
}

// Apply is like ApplyEntry, but takes decoded commands and stores nothing. It serves forecasts and replays.
func Apply(s *State, index raft.Index, stamp int64, commands []Command) (next *State, answers []any) {
	next, answers, _ = apply(s, index, stamp, commands)
	return next, answers
}

// RecordReader reads the stored records in the order of their keys.
type RecordReader interface {
	First() bool
	Next() bool
	Key() []byte
	Value() []byte
	Error() error
}

// Restore rebuilds a state from its records.
func Restore(r RecordReader) (*State, error) {
	s := new(State)
	for ok := r.First(); ok; ok = r.Next() {
		if err := s.load(r.Key(), r.Value()); err != nil {
			return nil, err
		}
	}
	if err := r.Error(); err != nil {
		return nil, fmt.Errorf("reading the stored state: %w", err)
	}
	if err := CheckState(s); err != nil {
		return nil, fmt.Errorf("the stored state: %w", err)
	}
	return s, nil
}
