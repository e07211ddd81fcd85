// Package keyevents parses the setting notify-keyspace-events, whose letters select classes of keyspace notifications
// as in Redis 7.0.
package keyevents

import "strings"

const (
	// Name is the name of the setting, both in CONFIG and in the settings of the cluster.
	Name = "notify-keyspace-events"
	// Syntax lists the valid letters.
	Syntax = "Ag$lshzxeKEtmdn"
	// None is how the cluster stores the empty set, because an empty text means that nothing was ever set.
	None = "none"
)

// Classes is a set of letters.
type Classes uint16

// The classes, in the order of the constant letters. Flotilla has no events of those that are not exported.
const (
	Generic Classes = 1 << iota
	String
	List
	Set
	Hash
	SortedSet
	Expired
	evicted
	Stream
	module
	newKey
	// Keyspace and Keyevent select the two kinds of channels.
	Keyspace
	Keyevent
	keyMiss

	// all is what the letter A stands for.
	all = Generic | String | List | Set | Hash | SortedSet | Expired | evicted | Stream | module
	// Default applies until the setting is changed. Below feature level 8, only its classes exist.
	Default = Generic | Expired | Keyspace | Keyevent
)

// letters has the letter of each class, in the order in which Redis prints them.
const letters = "g$lshzxetdnKEm"

// Parse returns the classes that a value selects. It returns false if the value has an unknown letter.
func Parse(value string) (c Classes, ok bool) {
	for _, letter := range []byte(value) {
		switch i := strings.IndexByte(letters, letter); {
		case letter == 'A':
			c |= all
		case i >= 0:
			c |= 1 << i
		default:
			return 0, false
		}
	}
	return c, true
}

// ParseStored is like Parse, but also accepts None.
func ParseStored(value string) (c Classes, ok bool) {
	if value == None {
		return 0, true
	}
	return Parse(value)
}

// Has reports whether c includes all the given classes.
func (c Classes) Has(classes Classes) bool { return c&classes == classes }

// String returns the value that CONFIG GET shows.
func (c Classes) String() string {
	var value []byte
	if c.Has(all) {
		// Redis 7.0 does not show n beside A.
		value, c = append(value, 'A'), c&^(all|newKey)
	}
	for i, letter := range []byte(letters) {
		if c.Has(1 << i) {
			value = append(value, letter)
		}
	}
	return string(value)
}

// Stored returns the value that the cluster stores. It is never empty.
func (c Classes) Stored() string {
	if c == 0 {
		return None
	}
	return c.String()
}
