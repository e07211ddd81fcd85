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

	byName   map[string]*User
	stored   map[string]string // the rules that each was made from
	replaced chan struct{}
}

// User returns a user, nil if there is none with that name.
func (t *Table) User(name string) *User { return t.byName[name] }

// UserOrNobody returns a user, one without rights if there is none with that name.
func (t *Table) UserOrNobody(name string) *User {
	if u := t.byName[name]; u != nil {
		return u
	}
	return Nobody(name)
}

// Users returns all users in the order of their names.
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
}

// NewUsers returns users of which there is only Default.
func NewUsers() *Users {
	all := new(Users)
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
	if last == nil || last.ClusterID != m.ClusterID || before.Revision != m.Access.Revision {
		all.table.Store(newTable(m.Access, before))
		close(before.replaced)
	}
	all.from.Store(m)
}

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
