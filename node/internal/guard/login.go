package guard

import (
	"context"

	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// login holds the credentials of a call. The password is hashed only once, however many requests a stream carries.
type login struct {
	name     string
	password access.Password
	// valid is true if the call has exactly one name and one password, and the name is not too long.
	valid bool
}

// loginOf returns nil if a call has neither a name nor a password.
func loginOf(ctx context.Context) *login {
	names := metadata.ValueFromIncomingContext(ctx, wire.LoginUser)
	passwords := metadata.ValueFromIncomingContext(ctx, wire.LoginPassword)
	switch {
	case len(names)+len(passwords) == 0:
		return nil
	case len(names) != 1 || len(passwords) != 1 || len(names[0]) > limits.UserNameBytesMax:
		return new(login)
	}
	return &login{name: names[0], password: access.Hash([]byte(passwords[0])), valid: true}
}

// userOf authenticates a login. If that fails, it returns a user without rights.
//
// With TLS, the rule nopass does not allow a login. The user "default" starts with that rule, so any client could
// otherwise escape the restrictions of its certificate.
func (g *Guard) userOf(t *access.Table, l *login) *access.User {
	u := t.User(l.name)
	flagPasswords := g.options.RedisPasswords
	if !l.valid || !flagPasswords.Accepts(t, u, l.password) {
		return access.FailedLogin(l.name)
	}
	if g.options.HasTLS && u.NoPass && !flagPasswords.AreRequiredFor(u) {
		return access.FailedLogin(l.name)
	}
	return u
}
