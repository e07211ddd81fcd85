package keyspace

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Guard applies a user's access rules to the keys that a program (a Redis command, transaction or script) uses in a Space.
// Its methods take stored names, which include the database.
type Guard interface {
	// Shows reports whether the key may appear in a listing.
	Shows(name []byte) bool
	// Open returns an error if the command may not open the key.
	Open(name []byte) error
	// Change returns an error if the command may not write or delete the key.
	Change(name []byte) error
}

// Guard makes the space check each key with g from now on. A nil guard allows all keys.
func (s *Space) Guard(g Guard) { s.guard = g }

// ErrVirtualEtcd is the denial of GuardEtcds. Its text is an error reply of Redis.
var ErrVirtualEtcd = errors.New("WRONGTYPE the key holds a virtual etcd, which only flotilla etcd delete can delete")

// GuardEtcds says whether a program is denied from now on if it changes the key of a virtual etcd.
func (s *Space) GuardEtcds(guards bool) { s.guardsEtcds = guards }

// Confine restricts programs that must be quick because other requests wait for them. From now on, a program is denied
// if it calls TakesLong, or if it accesses a key for which the given function returns false.
func (s *Space) Confine(allowsKey func(name []byte) bool) { s.allowsKey = allowsKey }

var errConfined = errors.New("the program has to run by itself")

// TakesLong declares that the current program will take more than microseconds. A confined space then denies it.
func (s *Space) TakesLong() {
	if s.allowsKey != nil {
		s.deny(errConfined)
	}
}

// BreaksConfinement reports whether the current program was denied because of Confine.
func (s *Space) BreaksConfinement() bool { return errors.Is(s.denial, errConfined) }

// Denied returns the first refusal by the guard or by Confine in the current program. If it is not nil, the program's
// results are invalid.
func (s *Space) Denied() error { return s.denial }

// guardedKey returns a key after checking access. If access is denied, it returns an absent key in a throwaway space.
func (s *Space) guardedKey(name []byte) *Key {
	var err error
	if s.allowsKey != nil && !s.allowsKey(name) {
		err = errConfined
	} else if s.guard != nil {
		err = s.guard.Open(name)
	}
	if err != nil {
		s.deny(err)
		return New(EmptySource{}, s.now).Stored(name)
	}
	return s.Stored(name)
}

// checkChange asks the guard before a key changes. Pages need no check, because they change only together with their
// key. Receipts (the replies that ONCE saves) need no check either, because the command itself does not write them.
func (k *Key) checkChange() {
	s := k.space
	if s.guard != nil && s.denial == nil && !keyname.IsPage(k.name) {
		s.deny(s.guard.Change(k.name))
	}
	if s.guardsEtcds && k.isEtcd() {
		s.deny(ErrVirtualEtcd)
	}
}

func (k *Key) isEtcd() bool { return keyname.MayBeEtcd(k.name) && k.Kind() == KindEtcd }

func (s *Space) deny(err error) {
	if s.denial == nil {
		s.denial = err
	}
}

// EmptySource is a source without keys.
type EmptySource struct{}

// Load implements Source.
func (EmptySource) Load([]byte) (s Stored, known bool, err error) { return s, true, nil }

// List implements Lister.
func (EmptySource) List([]byte) (names [][]byte, known bool) { return nil, true }
