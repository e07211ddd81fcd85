package access

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Table is all users at one time. It is never changed.
type Table struct {
	Revision uint64 // of the shard map with the last change
	// Enforced says that a certificate must be that of a node or a user, and that Default is closed unless an operator has
	// given it a password or rules.
	Enforced bool
	// Provisional says that the node has no shard map yet, so that it does not know the users.
	Provisional bool

	byName map[string]*User
	stored map[string]string // the rules that each was made from
	// suspended takes the place of the restricted users of byName. It is nil unless Users.Suspend says otherwise.
	suspended map[string]*User
	replaced  chan struct{}
}

// User returns a user with the rights that it has at this node now, nil if there is none with that name.
func (t *Table) User(name string) *User {
	if u := t.suspended[name]; u != nil {
		return u
	}
	return t.byName[name]
}

// Stored is User with the rules that the user was given, even if they are suspended.
func (t *Table) Stored(name string) *User { return t.byName[name] }

// UserOrNobody returns a user, one without rights if there is none with that name.
func (t *Table) UserOrNobody(name string) *User {
	if u := t.User(name); u != nil {
		return u
	}
	return Nobody(name)
}

// Users returns all stored users in the order of their names.
func (t *Table) Users() []*User {
	return slices.SortedFunc(maps.Values(t.byName), func(a, b *User) int { return strings.Compare(a.Name, b.Name) })
}

// Accepts reports whether a password opens a user, which may be nil.
func (t *Table) Accepts(u *User, p Password) bool {
	if u == nil || !u.On {
		return false
	}
	return p.Among(u.Passwords) || u.NoPass && (!t.Enforced || u.Revision != 0)
}

// Given are the passwords that a node was started with. They stand for nopass of the user default.
type Given []Password

// StandFor reports whether they take the place of a user's password.
func (g Given) StandFor(u *User) bool { return u.Name == Default && u.NoPass && len(g) > 0 }

// Accepts is Table.Accepts at a node with these passwords.
func (g Given) Accepts(t *Table, u *User, p Password) bool {
	if u != nil && u.On && g.StandFor(u) {
		return p.Among(g)
	}
	return t.Accepts(u, p)
}

// Replaced is closed when the node has a newer table.
func (t *Table) Replaced() <-chan struct{} { return t.replaced }

// Users is what a node knows of users, and what it has refused them. Its methods may be called concurrently.
type Users struct {
	Log Log

	table  atomic.Pointer[Table]
	from   atomic.Pointer[shardmap.Map]
	follow sync.Mutex // held while they change

	held    chan struct{} // see Hold
	endHold func()
}

// NewUsers returns users of which there is only Default.
func NewUsers() *Users {
	all := new(Users)
	all.Hold()
	all.EndHold()
	t := newTable(shardmap.Access{}, new(Table))
	t.Provisional = true
	all.table.Store(t)
	return all
}

// Table returns the latest table.
func (all *Users) Table() *Table { return all.table.Load() }

// Map returns what Follow got last, nil if nothing.
func (all *Users) Map() *shardmap.Map { return all.from.Load() }

// Follow takes the users from a shard map. Those that have not changed stay the same values.
func (all *Users) Follow(m *shardmap.Map) {
	all.follow.Lock()
	defer all.follow.Unlock()
	before, last := all.Table(), all.Map()
	if last == nil || last.ClusterID != m.ClusterID || !sameAccess(last.Access, m.Access) {
		all.replace(newTable(m.Access, before), before.suspended != nil)
	}
	all.from.Store(m)
}

// sameAccess compares more than revisions, because a repair of the config group can correct users without a new one.
func sameAccess(a, b shardmap.Access) bool {
	return a.Revision == b.Revision && a.Enforced == b.Enforced && slices.Equal(a.Users, b.Users)
}

// Suspend takes all rights from the restricted users, or gives them back. They can still log in. It reports whether
// that is a change.
func (all *Users) Suspend(suspend bool) bool {
	all.follow.Lock()
	defer all.follow.Unlock()
	t := *all.Table()
	if suspend == (t.suspended != nil) {
		return false
	}
	t.replaced, t.suspended = make(chan struct{}), nil
	all.replace(&t, suspend)
	return true
}

func (all *Users) replace(t *Table, suspend bool) {
	if suspend {
		t.suspended = make(map[string]*User)
		for name, u := range t.byName {
			if !u.unrestricted {
				without := *u
				without.Selectors, without.suspended = []Selector{newSelector()}, true
				t.suspended[name] = &without
			}
		}
	}
	close(all.table.Swap(t).replaced)
}

// Hold says that the node's clients must wait until EndHold, because the users may be outdated. It must be called
// before any other goroutine has all.
func (all *Users) Hold() {
	held := make(chan struct{})
	all.held, all.endHold = held, sync.OnceFunc(func() { close(held) })
}

// EndHold lets the clients in. It may be called again.
func (all *Users) EndHold() { all.endHold() }

// Held returns a channel that is closed when clients may be served.
func (all *Users) Held() <-chan struct{} { return all.held }

func newTable(a shardmap.Access, before *Table) *Table {
	t := &Table{Revision: a.Revision, Enforced: a.Enforced, byName: make(map[string]*User, len(a.Users)+1), stored: make(map[string]string, len(a.Users)+1),
		replaced: make(chan struct{})}
	for _, stored := range slices.Concat([]shardmap.User{{Name: Default, Rules: defaultRules}}, a.Users) {
		u := before.byName[stored.Name]
		if u == nil || u.Revision != stored.Revision || before.stored[stored.Name] != stored.Rules {
			u = Parse(stored.Name, stored.Rules)
			u.Revision = stored.Revision
		}
		t.byName[u.Name], t.stored[u.Name] = u, stored.Rules
	}
	return t
}
