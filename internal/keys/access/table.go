package access

import (
	"crypto/x509"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Table is an immutable snapshot of all users and their ACL rules. A node builds it from the shard map, and authenticates
// its clients against it.
type Table struct {
	// Revision is the revision of the shard map in which the users last changed.
	Revision uint64
	// Enforced is true if a client's TLS certificate must belong to a node or a user. In that case the rule nopass of
	// the user Default admits no other certificate; see IsDefaultGuarded.
	Enforced bool
	// Provisional is true if the node has no shard map yet, and therefore does not know the users.
	Provisional bool
	// Certificates has the names of the nodes and of the deleted users. It is empty below feature level 9.
	Certificates shardmap.Certificates

	byName map[string]*User
	// rulesByName maps each user's name to the text of its rules.
	rulesByName map[string]string
	// suspended overrides the restricted users in byName with copies that have no rights. It is nil unless rights are
	// suspended; see Users.Suspend.
	suspended map[string]*User
	// nodeNames has the names in Certificates.Nodes.
	nodeNames map[string]bool
	// replaced is closed when the node has a newer table.
	replaced chan struct{}
}

// User returns the named user with the rights that it currently has at this node, or nil if there is no such user.
func (t *Table) User(name string) *User {
	if u := t.suspended[name]; u != nil {
		return u
	}
	return t.byName[name]
}

// Stored is like User, but returns the user's configured rights even while they are suspended.
func (t *Table) Stored(name string) *User { return t.byName[name] }

// UserOfCertificate returns the user that a certificate names, or nil. The certificate may be nil.
func (t *Table) UserOfCertificate(certificate *x509.Certificate) *User {
	if certificate == nil {
		return nil
	}
	return t.UserOfCommonName(certificate.Subject.CommonName)
}

// UserOfCommonName is like UserOfCertificate, for the certificate's common name.
func (t *Table) UserOfCommonName(name string) *User {
	if name == Default && t.IsDefaultGuarded() {
		return nil
	}
	return t.User(name)
}

// IsNodeName reports whether a node has registered this common name.
func (t *Table) IsNodeName(name string) bool { return t.nodeNames[name] }

// NamesNode reports whether a certificate is valid for a server, and has the common name of a node. It may be nil.
func (t *Table) NamesNode(certificate *x509.Certificate) bool {
	return IsServerCertificate(certificate) && t.IsNodeName(certificate.Subject.CommonName)
}

// WasUser reports whether a user with this name has been deleted.
func (t *Table) WasUser(name string) bool {
	return slices.Contains(t.Certificates.FormerUsers, shardmap.NameDigest(name))
}

// UserOrNobody is like User, but returns a user without rights instead of nil.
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

// Accepts reports whether p authenticates u. It returns false if u is nil.
func (t *Table) Accepts(u *User, p Password) bool {
	if u == nil || !u.On {
		return false
	}
	if p.Among(u.Passwords) {
		return true
	}
	return u.NoPass && (u.Name != Default || !t.Enforced || !t.IsDefaultGuarded())
}

// IsDefaultGuarded reports whether no certificate may log in as Default: neither by its common name, nor, if rights are
// enforced, by the rule nopass. Every cluster starts with that user and that rule, so they are no sign of an operator's
// intent. Below feature level 9, any change of the user ends this protection.
func (t *Table) IsDefaultGuarded() bool {
	return len(t.nodeNames) > 0 || t.Stored(Default).Revision == 0
}

// NodePasswords holds the passwords that a node was given at its start. While the user "default" has the rule nopass,
// a client needs one of them to log in as that user.
type NodePasswords []Password

// AreRequiredFor reports whether u must log in with one of these passwords.
func (g NodePasswords) AreRequiredFor(u *User) bool {
	return u.Name == Default && u.NoPass && len(g) > 0
}

// Protect reports whether u is on, and accepts only certain passwords, or none at all.
func (g NodePasswords) Protect(u *User) bool { return u.On && (!u.NoPass || g.AreRequiredFor(u)) }

// Accepts is like Table.Accepts, but takes the node's passwords into account.
func (g NodePasswords) Accepts(t *Table, u *User, p Password) bool {
	if u != nil && u.On && g.AreRequiredFor(u) {
		return p.Among(g)
	}
	return t.Accepts(u, p)
}

// Replaced returns a channel that is closed when the node has a newer table.
func (t *Table) Replaced() <-chan struct{} { return t.replaced }

// Users holds a node's current table of users and its log of refusals. It is safe for concurrent use.
type Users struct {
	Log Log

	limiter  *userlimit.Limiter
	table    atomic.Pointer[Table]
	shardMap atomic.Pointer[shardmap.Map]
	// mu serializes updates of table and shardMap.
	mu sync.Mutex

	// holdEnded is closed by endHold when clients may be served; see Hold.
	holdEnded chan struct{}
	endHold   func()
}

// NewUsers returns a Users that contains only Default.
func NewUsers() *Users {
	us := &Users{limiter: userlimit.New()}
	us.Hold()
	us.EndHold()
	t := newTable(shardmap.Access{}, new(Table))
	t.Provisional = true
	us.limiter.SetUsers(t.limitsByName())
	us.table.Store(t)
	return us
}

// Table returns the latest table.
func (us *Users) Table() *Table { return us.table.Load() }

// Map returns the shard map that was last passed to Follow, or nil.
func (us *Users) Map() *shardmap.Map { return us.shardMap.Load() }

// Follow updates the users from a shard map. Unchanged users keep their *User.
func (us *Users) Follow(m *shardmap.Map) {
	us.mu.Lock()
	defer us.mu.Unlock()
	oldTable := us.Table()
	oldMap := us.Map()
	if oldMap == nil || oldMap.ClusterID != m.ClusterID || !oldMap.Access.Equal(&m.Access) {
		t := newTable(m.Access, oldTable)
		us.limiter.SetUsers(t.limitsByName())
		us.replace(t, oldTable.suspended != nil)
	}
	us.limiter.SetNodes(len(m.Nodes))
	us.shardMap.Store(m)
}

// Suspend revokes all rights of the restricted users, or restores them if suspend is false. Suspended users can still
// log in. Suspend reports whether the state has changed.
func (us *Users) Suspend(suspend bool) bool {
	us.mu.Lock()
	defer us.mu.Unlock()
	t := *us.Table()
	if suspend == (t.suspended != nil) {
		return false
	}
	t.replaced = make(chan struct{})
	t.suspended = nil
	us.replace(&t, suspend)
	return true
}

func (us *Users) replace(t *Table, suspend bool) {
	if suspend {
		t.suspended = make(map[string]*User)
		for name, u := range t.byName {
			if !u.unrestricted {
				withoutRights := *u
				withoutRights.Selectors = []Selector{newSelector()}
				withoutRights.suspended = true
				t.suspended[name] = &withoutRights
			}
		}
	}
	close(us.table.Swap(t).replaced)
}

// Hold makes the node's clients wait until EndHold is called. A node uses it while its table may be outdated. Hold must
// be called before other goroutines can access the receiver.
func (us *Users) Hold() {
	holdEnded := make(chan struct{})
	us.holdEnded = holdEnded
	us.endHold = sync.OnceFunc(func() { close(holdEnded) })
}

// EndHold releases the waiting clients. It is idempotent.
func (us *Users) EndHold() { us.endHold() }

// Held returns a channel that is closed when clients may be served.
func (us *Users) Held() <-chan struct{} { return us.holdEnded }

func newTable(a shardmap.Access, oldTable *Table) *Table {
	t := &Table{Revision: a.Revision, Enforced: a.Enforced, byName: make(map[string]*User, len(a.Users)+1), rulesByName: make(map[string]string, len(a.Users)+1),
		nodeNames: make(map[string]bool), Certificates: a.Certificates, replaced: make(chan struct{})}
	for _, n := range a.Nodes {
		t.nodeNames[n.Name] = true
	}
	for _, storedUser := range slices.Concat([]shardmap.User{{Name: Default, Rules: defaultRules}}, a.Users) {
		if storedUser.Rules != "" && hasInitialRights(storedUser.Name, storedUser.Rules) {
			storedUser = shardmap.User{Name: Default, Rules: defaultRules + "\n" + storedUser.Rules}
		}
		u := oldTable.byName[storedUser.Name]
		if u == nil || u.Revision != storedUser.Revision || oldTable.rulesByName[storedUser.Name] != storedUser.Rules {
			u = Parse(storedUser.Name, storedUser.Rules)
			u.Revision = storedUser.Revision
		}
		t.byName[u.Name] = u
		t.rulesByName[u.Name] = storedUser.Rules
	}
	return t
}
