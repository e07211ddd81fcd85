package guard

import (
	"context"

	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// login is the user and the password that a call names. The password is hashed once for the call, however many
// requests its stream carries.
type login struct {
	name     string
	password access.Password
	valid    bool // the call has one name of a possible length, and one password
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

// userOf returns the user that a login opens, or one without rights.
//
// With TLS nopass opens nobody. The user default begins with it, so any restricted certificate could shed its rules.
func (g *Guard) userOf(t *access.Table, l *login) *access.User {
	u, given := t.User(l.name), g.options.RedisPasswords
	if !l.valid || !given.Accepts(t, u, l.password) || g.options.TLS && u.NoPass && !given.StandFor(u) {
		return access.FailedLogin(l.name)
	}
	return u
}
