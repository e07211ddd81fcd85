package resp

import (
	"crypto/tls"
	"crypto/x509"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// authenticator holds the users and passwords against which this file logs clients in and checks their commands. Whenever
// the users change, each open connection is checked against the new ACL rules, which is called a review.
type authenticator struct {
	users *access.Users
	// passwords holds the hashes of the passwords from Options.
	passwords access.NodePasswords
}

// accepts reports whether the credentials are valid for u, which may be nil.
func (c *conn) accepts(t *access.Table, u *access.User, creds credentials) bool {
	switch {
	case u == nil || !u.On:
		return false
	case creds.byCertificate:
		return true
	case u.NoPass && !c.server.passwords.AreRequiredFor(u) && c.isConfinedByCertificate(t, u):
		return false
	case u.NoPass && u.Name == access.Default && t.NamesNode(c.certificate()):
		// A node's certificate cannot have a user of its own, so it may use "default" even while rights are enforced.
		return true
	case u.NoPass && !c.server.passwords.AreRequiredFor(u) && t.UserOfCertificate(c.certificate()) != nil:
		// The client gains nothing. Enforcing rights locks "default" only for certificates without a user.
		return true
	}
	return c.server.passwords.Accepts(t, u, creds.password)
}

// isConfinedByCertificate reports whether the client would escape the rules of its certificate's user by becoming u,
// or the deletion of that user.
func (c *conn) isConfinedByCertificate(t *access.Table, u *access.User) bool {
	certificate := c.certificate()
	own := t.UserOfCertificate(certificate)
	if own == nil {
		return certificate != nil && t.Enforced && t.WasUser(certificate.Subject.CommonName) && !t.NamesNode(certificate)
	}
	if own.Name == u.Name {
		return false
	}
	return !own.HasRightsOf(u)
}

// certificate returns the client's certificate, or nil if it presented none.
func (c *conn) certificate() *x509.Certificate {
	if tlsConn, ok := c.nc.(interface{ ConnectionState() tls.ConnectionState }); ok {
		if chains := tlsConn.ConnectionState().VerifiedChains; len(chains) > 0 {
			return chains[0][0]
		}
	}
	return nil
}

// implicitLogin returns how the client is logged in without AUTH: as the user of its certificate, or else as the default
// user.
func (c *conn) implicitLogin(t *access.Table) (name string, creds credentials) {
	if u := t.UserOfCertificate(c.certificate()); u != nil && u.Name != access.Default {
		return u.Name, credentials{byCertificate: true}
	}
	return access.Default, credentials{}
}

// logIn authenticates the connection as the named user, and reports whether the credentials were valid.
func (c *conn) logIn(name string, creds credentials) bool {
	l := c.mailbox.login
	l.mu.Lock()
	defer l.mu.Unlock()
	t := c.server.users.Table()
	u := t.User(name)
	if !c.accepts(t, u, creds) {
		return false
	}
	l.user.Store(u)
	c.takeSeat(u.Name)
	c.owner.SetUser(name)
	l.reportedAsDefault.Store(false)
	l.credentials = creds
	l.editedUser = nil
	c.reviewedTable = nil
	c.input.parser.Unauthenticated = false
	c.needsDefaultReport = name == access.Default && u.NoPass && !creds.byCertificate && !c.server.passwords.AreRequiredFor(u)
	return true
}

// logInImplicitly logs in without AUTH.
func (c *conn) logInImplicitly() {
	l := c.mailbox.login
	l.mu.Lock()
	l.user.Store(nil)
	l.mu.Unlock()
	c.input.parser.Unauthenticated = true
	if !c.logIn(c.implicitLogin(c.server.users.Table())) {
		c.leaveSeat()
	}
}

// loginRequired returns the error for a command before a login.
func (c *conn) loginRequired() string {
	const text = "NOAUTH Authentication required."
	t, certificate := c.server.users.Table(), c.certificate()
	if certificate == nil || !t.Enforced || t.UserOfCertificate(certificate) != nil || t.NamesNode(certificate) {
		return text
	}
	return text + " The certificate's " + access.UnknownCertificateText(certificate.Subject.CommonName)
}

func (c *conn) authenticated() bool { return c.mailbox.login.user.Load() != nil }

// reviewIfChanged reviews the connection if the users have changed since its last review. The reader, the goroutine that
// runs the connection's commands, calls it before each command. It also calls it after the client blocks or subscribes,
// because a concurrent reviewAll may have missed the new wait or subscription.
func (c *conn) reviewIfChanged() {
	if t := c.server.users.Table(); t != c.reviewedTable {
		c.reviewedTable = t
		c.review(true /* thorough */)
		// A review may have changed the user, but only the reader may move the connection to that user's limits.
		if u := c.mailbox.login.user.Load(); u != nil {
			c.takeSeat(u.Name)
			c.owner.SetUser(u.Name)
		}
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
	name := previousUser.Name
	if l.credentials == (credentials{}) && !l.editing {
		// The certificate may have got a user since the client connected.
		name, l.credentials = c.implicitLogin(t)
	}
	if name != previousUser.Name {
		l.reportedAsDefault.Store(false)
	}
	u := t.UserOrNobody(name)
	if l.editing {
		l.editedUser = u
		l.deletedSelf = t.User(u.Name) == nil
	}
	if u != l.editedUser && !l.deletedSelf && !c.accepts(t, u, l.credentials) {
		l.user.Store(access.Nobody(u.Name))
		c.disconnect()
		return
	}
	l.user.Store(u)
	if u.Unrestricted() {
		return
	}
	if u == previousUser && !thorough {
		return
	}
	if !c.subs.isPermittedFor(u) || c.monitorsWithoutRight(u) {
		c.disconnect()
	}
	if args, db := c.server.blocked.command(c.id); args != nil {
		if _, r := u.PermitArgs(db, args); r != nil {
			c.server.users.Log.Add(r, access.ContextTopLevel, c.describe(time.Now()))
			c.server.blocked.unblock(c.id, r.Reply())
		}
	}
}

// reviewAll reviews all connections.
func (s *Server) reviewAll() {
	for _, c := range s.conns.all() {
		c.review(false /* thorough */)
	}
}

// isPermittedFor reports whether a user may make all the subscriptions. s may be nil.
func (s *subscriber) isPermittedFor(u *access.User) bool {
	for space := range pubsub.Spaces {
		if s == nil || len(s.names[space]) == 0 {
			continue
		}
		for _, name := range s.namesIn(space) {
			if !s.maySubscribe(u, space, name) {
				return false
			}
		}
	}
	return true
}

// checkPermission returns why the client may not run a command in a database, nil if it may.
func (c *conn) checkPermission(cmd *command, args [][]byte, db int) *access.Refusal {
	u := c.mailbox.login.restrictedUser()
	if u == nil {
		return nil
	}
	refusal := u.Permit(access.Call{Command: cmd.entry, Args: args, Database: db})
	if refusal == nil || c.mailbox.isAllowedForSentinel(u, cmd.Name, args) {
		return nil
	}
	c.logRefusal(refusal)
	return refusal
}

// logRefusal adds a refusal to ACL LOG.
func (c *conn) logRefusal(r *access.Refusal) {
	context := access.ContextTopLevel
	if c.session.tx != nil {
		context = access.ContextMulti
	}
	c.updateProfile(c.job.cmd)
	c.server.users.Log.Add(r, context, c.describe(time.Now()))
}

// monitorsWithoutRight reports whether the connection runs MONITOR, although u may not.
func (c *conn) monitorsWithoutRight(u *access.User) bool {
	return c.server.monitors.contains(c) && u.PermitCommand(catalog.ByName("monitor")) != nil
}
