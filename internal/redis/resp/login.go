package resp

import (
	"strings"
	"sync"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// login is the authenticated user of a connection. It stays valid as long as the client's credentials do; see
// conn.review.
type login struct {
	// user is the user as of the last review. It is nil before authentication.
	user atomic.Pointer[access.User]
	// reportedAsDefault is true if the client was reported to Options.Access for using the default user without a
	// password.
	reportedAsDefault atomic.Bool

	// mu guards the following fields. It is also held to change user or the connection's subscriptions.
	mu          sync.Mutex
	credentials credentials
	// editing is true while the client is changing its own user.
	editing bool
	// editedUser is the result of that change. The client stays connected as this user, even if it is disabled.
	editedUser *access.User
	// deletedSelf is true if the client has deleted its own user. It still gets the reply.
	deletedSelf bool
}

// credentials holds the credentials that a client has presented.
type credentials struct {
	password access.Password
	// byCertificate is true if the client's certificate names the user.
	byCertificate bool
}

// name returns the name of the user. Before authentication, that is "default".
func (l *login) name() string {
	if u := l.user.Load(); u != nil {
		return u.Name
	}
	return access.Default
}

// restrictedUser returns the user if its permissions must be checked, or nil if it may do everything.
func (l *login) restrictedUser() *access.User {
	switch u := l.user.Load(); {
	case u == nil:
		return access.Nobody(access.Default)
	case !u.Unrestricted():
		return u
	}
	return nil
}

// maySee reports whether the client may see the name of a key.
func (l *login) maySee(db int, name []byte) bool {
	u := l.restrictedUser()
	return u == nil || u.May(catalog.Read, db, name)
}

// attachUser attaches the user to a command, so that the leader checks access to each key that the command uses.
func (l *login) attachUser(op *flotillav1.Op) {
	if u := l.restrictedUser(); u != nil {
		run := op.GetRun()
		run.User, run.UserRevision = u.Name, u.Revision
	}
}

// sender returns the user and the host to record for what the client does. Both are valid UTF-8.
func (c *conn) sender() (user, host string) {
	return strings.ToValidUTF8(c.mailbox.login.name(), "?"), c.host
}
