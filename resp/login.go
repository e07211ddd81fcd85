package resp

import (
	"sync"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// login is the user of a connection. It lasts as long as the client could log in again in the same way; see conn.review.
type login struct {
	user atomic.Pointer[access.User] // as of the last review; nil before AUTH
	// recorded says that Options.Access was told of the client, because it works as default without a password.
	recorded atomic.Bool

	mu      sync.Mutex // guards what follows, changes of user, and changes of the connection's subscriptions
	proof   proof
	editing bool         // the client is changing its own user
	excused *access.User // what it has made of it. It stays connected with that, even if the user is off
	leaves  bool         // it has deleted it. It still gets the reply
}

// proof is what a client has shown.
type proof struct {
	password  access.Password
	certified bool // its certificate has the user's name
}

// name is the name of the user, for CLIENT LIST.
func (l *login) name() string {
	if u := l.user.Load(); u != nil {
		return u.Name
	}
	return access.Default
}

// restricted returns the user if anything has to be checked, otherwise nil.
func (l *login) restricted() *access.User {
	switch u := l.user.Load(); {
	case u == nil:
		return access.Nobody(access.Default)
	case !u.Unrestricted():
		return u
	}
	return nil
}

// sees reports whether the client may be told the name of a key.
func (l *login) sees(db int, name []byte) bool {
	u := l.restricted()
	return u == nil || u.May(catalog.Read, db, name)
}

// sign names the user in a command of the client, so that its leader checks each key that it uses.
func (l *login) sign(op *flotillav1.Op) {
	if u := l.restricted(); u != nil {
		run := op.GetRun()
		run.User, run.UserRevision = u.Name, u.Revision
	}
}
