package topology

import (
	"errors"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The commands in this file exist from feature level 3 on. The state machine does not interpret the rules of users,
// so their meaning may change from release to release.

// User is a user in the state.
type User struct {
	// ID identifies the user's record.
	ID uint64
	shardmap.User
}

// Access is the state of access control, apart from the users.
type Access struct {
	// Revision is the index of the last entry that changed Enforced or a user.
	Revision uint64
	Enforced bool
	// Missing is zero below feature level 8.
	Missing MissingRights
}

// MissingRights says what a cluster lacks that has received the keys of another one, by a restore or a take-over.
//
// It is also a command, from feature level 8 on, which adds to Access.Missing. The zero value clears it instead. Its
// result is nil.
type MissingRights struct {
	// Users is true until a user is set.
	Users bool
	// Enforcement is true until rights are enforced.
	Enforcement bool
}

// ErrMissingRightsNeedLevel8 refuses MissingRights below feature level 8.
var ErrMissingRightsNeedLevel8 = Stalef("the warning about missing rights needs feature level 8: upgrade all nodes, and then run flotilla upgrade finish")

// PutUser creates or replaces a user. Its result is nil.
type PutUser struct {
	Name, Rules string
	// BaseRevision is the revision of the user on which the new rules are based, or 0 for a new user. If the
	// user's revision differs, the command is refused with ErrUserChanged.
	BaseRevision uint64
	// RedactedRules is the text of the rules without passwords. It appears in the event.
	RedactedRules string
}

// DeleteUsers deletes the named users that exist. Its result is their number, as an int.
type DeleteUsers struct{ Names []string }

// SetEnforced sets whether the rights of users are enforced. Its result is nil.
type SetEnforced struct{ On bool }

// NoteRestore adds an event which says that a backup is being restored. It only records the event: the data groups
// carry out the restore by themselves. Its result is nil.
type NoteRestore struct{ Description string }

// UserOrder wraps an order with the name of the user who gave it, so that the events of the order can name that user. Its
// result is the result of the order.
type UserOrder struct {
	User string
	// Host is the host of the user's client. It must be empty below feature level 7.
	Host  string
	Order Command
}

func (PutUser) tag() byte     { return tagPutUser }
func (DeleteUsers) tag() byte { return tagDeleteUsers }
func (SetEnforced) tag() byte { return tagEnforce }
func (NoteRestore) tag() byte { return tagNoteRestore }

func (MissingRights) tag() byte { return tagMissingRights }

func (c UserOrder) tag() byte { return Choose(c.Host == "", tagSigned, tagSignedAt) }

// ErrUserChanged refuses a PutUser that conflicts with a concurrent one. The caller can retry at once.
var ErrUserChanged = errors.New("the user has just been changed by another call")

// IsOrder reports whether a command is one that operators give.
func IsOrder(c Command) bool {
	switch c.(type) {
	case Prefer, RemakeShard, OrderMove, CancelMove, AddGroups, RemoveGroup, DrainNode, RemoveNode, RaiseLevel, RecoverGroup, Set,
		PutUser, DeleteUsers, SetEnforced, NoteRestore, NoteServed, FinishMove, RemakeShards, goalOrder:
		return true
	case PauseMoves, ResumeMoves, CancelAllMoves, MissingRights, AddFormerUsers:
		return true
	}
	return false
}

// User finds a user by its name.
func (s *State) User(name string) (User, bool) {
	if i := slices.IndexFunc(s.Users, func(u User) bool { return u.Name == name }); i >= 0 {
		return s.Users[i], true
	}
	return User{}, false
}

func (s *State) access() shardmap.Access {
	a := shardmap.Access{Revision: s.Access.Revision, Enforced: s.Access.Enforced, Certificates: s.certificates}
	for _, u := range s.Users {
		a.Users = append(a.Users, u.User)
	}
	return a
}

func (d *draft) applyWithUser(c UserOrder) any {
	d.author, d.authorHost = c.User, c.Host
	defer func() { d.author, d.authorHost = "", "" }()
	return d.apply(c.Order)
}

func (d *draft) putUser(c PutUser) error {
	u, exists := d.User(c.Name)
	wasJustChanged := exists && u.Revision == uint64(d.Applied)
	if u.Revision != c.BaseRevision || wasJustChanged {
		return ErrUserChanged
	}
	if err := checkNameIsNoNode(&d.State, c.Name); err != nil {
		return err
	}
	size := usersBytes(&d.State) + len(c.Name) + len(c.Rules) - len(u.Name) - len(u.Rules)
	switch {
	case len(c.Rules) > limits.UserBytesMax:
		return Invalidf("the rules of the user would have %d bytes: the limit is %d", len(c.Rules), limits.UserBytesMax)
	case size > limits.UsersBytesMax:
		return Stalef("the rules of all users would have %d bytes: the limit is %d", size, limits.UsersBytesMax)
	case !exists && len(d.Users) >= limits.UsersMax:
		return Stalef("there are %d users, which is the limit", len(d.Users))
	}
	keepPresentUsers(d)
	storeUser(d, c)
	return nil
}

// storeUser creates or replaces a user without any checks.
func storeUser(d *draft, c PutUser) {
	u, exists := d.User(c.Name)
	switch {
	case !exists && len(d.Users) > 0:
		u.ID = d.Users[len(d.Users)-1].ID + 1
	case !exists:
		u.ID = 1
	}
	u.User = shardmap.User{Name: c.Name, Rules: c.Rules, Revision: uint64(d.Applied)}
	put(d, &d.Users, u)
	d.Access.Missing.Users = false
	d.accessChanged("set-user", "user "+c.Name, c.RedactedRules)
}

// usersBytes returns the size to which limits.UsersBytesMax applies.
func usersBytes(s *State) (size int) {
	for i := range s.Users {
		size += len(s.Users[i].Name) + len(s.Users[i].Rules)
	}
	return size
}

func (d *draft) deleteUsers(c DeleteUsers) (deleted int) {
	keepPresentUsers(d)
	for _, name := range c.Names {
		if u, exists := d.User(name); exists {
			remove(d, &d.Users, u.ID)
			d.accessChanged("delete-user", "user "+name, "the user is deleted")
			if d.Has(protocol.Level9) {
				addFormerUser(d, name)
			}
			deleted++
		}
	}
	return deleted
}

func (d *draft) enforce(c SetEnforced) {
	keepPresentUsers(d)
	if d.Access.Enforced == c.On {
		return
	}
	d.Access.Enforced = c.On
	if c.On {
		d.Access.Missing.Enforcement = false
		d.accessChanged("enforce-access", "cluster", "a certificate must be that of a node or a user")
	} else {
		d.accessChanged("relax-access", "cluster", "a certificate without a user may do everything")
	}
}

func (d *draft) accessChanged(kind, subject, reason string) {
	touchAccess(d)
	d.addEvent(kind, subject, reason)
}

// touchAccess gives the users a new revision, so that the nodes receive them.
func touchAccess(d *draft) {
	d.Access.Revision = uint64(d.Applied)
	d.touched[recordKey{kind: recordAccess}] = true
	d.mapChanged()
}

func (c MissingRights) applyTo(d *draft) error {
	if !d.Has(protocol.Level8) {
		return ErrMissingRightsNeedLevel8
	}
	old := d.Access.Missing
	next, reason := MissingRights{}, "the warning about missing rights is dismissed"
	if c != (MissingRights{}) {
		next.Users = old.Users || c.Users
		next.Enforcement = (old.Enforcement || c.Enforcement) && !d.Access.Enforced
		reason = "the cluster gets the keys of another one without its rights"
	}
	if next != old {
		d.Access.Missing = next
		d.touched[recordKey{kind: recordAccess}] = true
		d.addEvent("restore", "cluster", reason)
	}
	return nil
}

// restoreNotedEvery is the minimum interval between two events for the same restore. Each node that takes part in a
// restore reports it, which would otherwise add one event per node.
const restoreNotedEvery = 10 * time.Minute

func (d *draft) noteRestore(c NoteRestore) {
	const kind = "restore"
	for _, e := range slices.Backward(d.Events) {
		if e.Kind != kind {
			continue
		}
		if e.User == d.author && e.Reason == Clip(c.Description) && d.Time-e.Time < restoreNotedEvery.Milliseconds() {
			return
		}
		break
	}
	d.addEvent(kind, "cluster", c.Description)
}
