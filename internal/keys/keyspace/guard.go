package keyspace

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Guard says which keys a command may use. Names are those under which keys are stored.
type Guard interface {
	Shows(name []byte) bool   // a listing may have the key
	Open(name []byte) error   // the command may look at the key
	Change(name []byte) error // it may write or delete the key
}

// Guard makes the space ask g about each key from now on. nil allows all.
func (s *Space) Guard(g Guard) { s.guard = g }

// Confine is for programs that others wait for. From now on a program is denied if it names a key that is not allowed,
// or if it takes long.
func (s *Space) Confine(allows func(name []byte) bool) { s.allows = allows }

var errConfined = errors.New("the program has to run by itself")

// TakesLong says that the current program takes more than microseconds.
func (s *Space) TakesLong() {
	if s.allows != nil {
		s.deny(errConfined)
	}
}

// BreaksConfinement reports whether the current program was denied because of Confine.
func (s *Space) BreaksConfinement() bool { return errors.Is(s.denied, errConfined) }

// Denied is the first error of the guard or of Confine in the current program.
// If there is one, no results of the program count.
func (s *Space) Denied() error { return s.denied }

// guarded returns a key that a command names. If the guard refuses it, that is an absent key of another space.
func (s *Space) guarded(name []byte) *Key {
	var err error
	if s.allows != nil && !s.allows(name) {
		err = errConfined
	} else if s.guard != nil {
		err = s.guard.Open(name)
	}
	if err != nil {
		s.deny(err)
		return New(Empty{}, s.now).Stored(name)
	}
	return s.Stored(name)
}

// checkChange asks the guard before a key changes. A page changes only together with its key, and receipts are not the command's.
func (k *Key) checkChange() {
	if s := k.space; s.guard != nil && s.denied == nil && !keyname.IsPage(k.name) {
		s.deny(s.guard.Change(k.name))
	}
}

func (s *Space) deny(err error) {
	if s.denied == nil {
		s.denied = err
	}
}

// Empty is a source without keys.
type Empty struct{}

// Load implements Source.
func (Empty) Load([]byte) (s Stored, known bool, err error) { return s, true, nil }

// List implements Lister.
func (Empty) List([]byte) (names [][]byte, known bool) { return nil, true }
