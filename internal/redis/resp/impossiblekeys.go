package resp

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// A name that is empty, too long or reserved is an impossible key: Redis accepts it, but no shard can store it. Programs
// send such names nevertheless, for example as a placeholder in the KEYS of a script. So a command that names one runs at
// the leader, and does not declare it. The leader finds the key missing, and refuses a request that would create it.

// faultOfKey returns the error line that says why no key can have a stored name, or "" if one can.
func faultOfKey(key []byte) string {
	switch _, name := keyname.Split(key); {
	case len(name) == 0 || len(key) > limits.KeyBytesMax:
		return errKeyLength
	case keyname.IsHidden(key):
		return errReserved
	}
	return ""
}

// isImpossible reports whether no key can have a stored name.
func isImpossible(key []byte) bool { return faultOfKey(key) != "" }

// mayBeImpossible is a quick test that holds for each name that is impossible in any database.
func mayBeImpossible(name []byte) bool {
	return len(name) == 0 || len(name) > limits.KeyBytesMax/2 || keyname.IsReserved(name)
}

// possibleKeys returns the positions in args whose keys are not impossible. It does not change positions.
func possibleKeys(db int, args [][]byte, positions []int) []int {
	isDropped := func(i int) bool { return mayBeImpossible(args[i]) && isImpossible(keyname.InDatabase(db, args[i])) }
	if !slices.ContainsFunc(positions, isDropped) {
		return positions
	}
	return slices.DeleteFunc(slices.Clone(positions), isDropped)
}

// namesImpossibleKey reports whether one of a command's keys is impossible.
func (c *command) namesImpossibleKey(db int, args [][]byte) bool {
	if !slices.ContainsFunc(args, mayBeImpossible) {
		return false
	}
	positions, _ := c.KeysOf(args)
	return len(possibleKeys(db, args, positions)) < len(positions)
}

// mayCreateKeys reports whether a command other than a script may create one of its keys.
func (c *command) mayCreateKeys() bool {
	return c.Has("denyoom") || slices.Contains([]string{"rename", "renamenx", "move", "smove"}, c.Name)
}

// faultOfCreatedKeys returns the error line for a command that may create an impossible key, and otherwise "".
func (c *command) faultOfCreatedKeys(db int, args [][]byte, keyPositions []int) (fault string) {
	if !slices.ContainsFunc(args, mayBeImpossible) || !c.mayCreateKeys() {
		return ""
	}
	for _, i := range keyPositions {
		fault = cmp.Or(fault, faultOfKey(keyname.InDatabase(db, args[i])))
	}
	for _, key := range c.Others(args) {
		fault = cmp.Or(fault, faultOfKey(key))
	}
	return fault
}
