package resp

import (
	"crypto/tls"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// authenticator authenticates clients.
type authenticator struct {
	users *access.Users
	// passwords holds the hashes of the passwords from Options.
	passwords access.Given
}

// accepts reports whether the credentials are valid for u, which may be nil.
func (g *authenticator) accepts(t *access.Table, u *access.User, p credentials) bool {
	if p.certified {
		return u != nil && u.On
	}
	return g.passwords.Accepts(t, u, p.password)
}

// certificateName is the common name in the client's certificate, "" if it presented none.
func (c *conn) certificateName() string {
	if secure, ok := c.nc.(interface{ ConnectionState() tls.ConnectionState }); ok {
		if chains := secure.ConnectionState().VerifiedChains; len(chains) > 0 {
			return chains[0][0].Subject.CommonName
		}
	}
	return ""
}

// logIn authenticates the connection as the named user, and reports whether the credentials were valid.
func (c *conn) logIn(name string, p credentials) bool {
	l := c.mailbox.login
	l.mu.Lock()
	defer l.mu.Unlock()
	t := c.server.users.Table()
	u := t.User(name)
	if !c.server.accepts(t, u, p) {
		return false
	}
	l.user.Store(u)
	c.owner.SetUser(name)
	l.recorded.Store(false)
	l.credentials = p
	l.editedUser = nil
	c.reviewed = nil
	c.input.parser.Limited = false
	c.needsDefaultReport = name == access.Default && u.NoPass && !p.certified && !c.server.passwords.StandFor(u)
	return true
}

// logInImplicitly logs in without AUTH, as the user named in the client's certificate or else as the default user.
func (c *conn) logInImplicitly() {
	l := c.mailbox.login
	l.mu.Lock()
	l.user.Store(nil)
	l.mu.Unlock()
	c.input.parser.Limited = true
	if name := c.certificateName(); name != access.Default && c.server.users.Table().User(name) != nil {
		c.logIn(name, credentials{certified: true})
	} else {
		c.logIn(access.Default, credentials{})
	}
}

func (c *conn) authenticated() bool { return c.mailbox.login.user.Load() != nil }

// reviewIfChanged reviews the connection if the users have changed since the reader's last review. The reader calls it before
// each command. It also calls it after the client blocks or subscribes, which a concurrent reviewAll may have missed.
func (c *conn) reviewIfChanged() {
	if t := c.server.users.Table(); t != c.reviewed {
		c.reviewed = t
		c.review(true)
	}
}

// review applies the latest ACL rules to a connection. It disconnects the client if its credentials or subscriptions
// are no longer allowed, and fails a blocked command that is no longer allowed. If the user is unchanged and thorough
// is false, it checks only the credentials.
func (c *conn) review(thorough bool) {
	l := c.mailbox.login
	l.mu.Lock()
	defer l.mu.Unlock()
	t := c.server.users.Table()
	previousUser := l.user.Load()
	if previousUser == nil {
		return
	}
	u := t.UserOrNobody(previousUser.Name)
	if l.editing {
		l.editedUser = u
		l.deletedSelf = t.User(u.Name) == nil
	}
	if u != l.editedUser && !l.deletedSelf && !c.server.accepts(t, u, l.credentials) {
		l.user.Store(access.Nobody(u.Name))
		c.disconnect()
		return
	}
	l.user.Store(u)
	if u.Unrestricted() || u == previousUser && !thorough {
		return
	}
	if !c.subs.permitted(u) || c.server.monitors.has(c) && u.PermitCommand(catalog.Named("monitor")) != nil {
		c.disconnect()
	}
	if args, db := c.server.blocked.command(c.id); args != nil {
		if _, r := u.PermitArgs(db, args); r != nil {
			c.server.users.Log.Add(r, access.AtTop, c.describe(time.Now()))
			c.server.blocked.unblock(c.id, r.Reply())
		}
	}
}

// reviewAll reviews all connections.
func (s *Server) reviewAll() {
	for _, c := range s.conns.all() {
		c.review(false)
	}
}

// permitted reports whether a user may make all the subscriptions. s may be nil.
func (s *subscriber) permitted(u *access.User) bool {
	for space := range pubsub.Spaces {
		if s == nil || len(s.names[space]) == 0 {
			continue
		}
		for _, name := range s.all(space) {
			if !s.maySubscribe(u, space, name) {
				return false
			}
		}
	}
	return true
}

// permit returns why the client may not run a command in a database, nil if it may.
func (c *conn) permit(cmd *command, args [][]byte, db int) *access.Refusal {
	u := c.mailbox.login.restricted()
	if u == nil {
		return nil
	}
	r := u.Permit(access.Call{Command: cmd.entry, Args: args, Database: db})
	if r == nil || c.mailbox.listensToSentinel(u, cmd.Name, args) {
		return nil
	}
	c.logRefusal(r)
	return r
}

// logRefusal adds a refusal to ACL LOG.
func (c *conn) logRefusal(r *access.Refusal) {
	context := access.AtTop
	if c.session.tx != nil {
		context = access.InMulti
	}
	c.updateProfile(c.job.cmd)
	c.server.users.Log.Add(r, context, c.describe(time.Now()))
}
