package resp

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Access changes the users of the cluster and collects the access denials of its nodes; see the Access service.
type Access interface {
	ChangeAccess(context.Context, *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error)
	GetAccessRecord(context.Context, *flotillav1.GetAccessRecordRequest) (*flotillav1.AccessRecord, error)
	// SawUnnamed records a client that is logged in as the default user without a password.
	SawUnnamed(certificate *x509.Certificate, from net.Addr)
}

const (
	errNoFile = "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command " +
		"and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration."
	errNoAccess = unsupported + "this server has only the user default"
)

func aclCommand() *command {
	return newCommand("acl", "Users and their rights", 0, nil,
		newCommand("acl|setuser", "Create or change a user in the whole cluster", notInMulti|afterAnswers, runSetUser),
		newCommand("acl|deluser", "Delete users, and disconnect their clients", notInMulti|afterAnswers, runDelUser),
		newCommand("acl|getuser", "The rules of a user", 0, withLargeReply(runGetUser)),
		newCommand("acl|list", "All users with their rules", 0, withLargeReply(runListUsers)),
		newCommand("acl|users", "The names of all users", 0, withLargeReply(runListUsers)),
		newCommand("acl|whoami", "Name of the user", 0, func(j *job) { j.reply(reply.Text(j.c.mailbox.login.name())) }),
		newCommand("acl|cat", "The categories, or the commands of one", 0, runCategories),
		newCommand("acl|dryrun", "Whether a user may run a command", 0, runDryRun),
		newCommand("acl|log", "What the nodes of the cluster have refused", afterAnswers, withLargeReply(runLog)),
		newCommand("acl|genpass", "A random password", 0, runGenPass),
		newCommand("acl|load", "Refused: there is no file", 0, always(reply.Error(errNoFile))),
		newCommand("acl|save", "Likewise: users are always stored", 0, always(reply.Error(errNoFile))),
		newCommand("acl|help", "Describe ACL's subcommands", 0, help(
			"CAT [<category>]", "    List the categories of commands, or the commands of one.",
			"DELUSER <username> [<username> ...]", "    Delete users, and disconnect their clients.",
			"DRYRUN <username> <command> [<arg> ...]", "    Check whether the user may run the command.",
			"GETUSER <username>", "    Return the rules of a user.",
			"GENPASS [<bits>]", "    Return a random password, of 256 bits by default.",
			"LIST", "    Return all users with their rules.",
			"LOG [<count> | RESET]", "    Return or clear the log of refused commands and logins, for all nodes.",
			"SETUSER <username> [<rule> ...]", "    Create or change a user in the whole cluster.",
			"USERS", "    Return the names of all users.",
			"WHOAMI", "    Return the name of this connection's user.")),
	)
}

func runSetUser(j *job) {
	set := &flotillav1.SetUser{Name: j.arg(2), Rules: j.args[3:]}
	if j.changeAccess(j.args[2:3], &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_SetUser{SetUser: set}}) != nil {
		j.reply(reply.OK())
	}
}

func runDelUser(j *job) {
	names := &flotillav1.DeleteUsers{Names: j.args[2:]}
	if answer := j.changeAccess(names.Names, &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_DeleteUsers{DeleteUsers: names}}); answer != nil {
		j.reply(reply.Int(int64(answer.Deleted)))
	}
}

// changeAccess changes the named users and applies the new rules to this node's clients. If it returns nil, it has set
// an error reply.
func (j *job) changeAccess(names [][]byte, r *flotillav1.ChangeAccessRequest) *flotillav1.ChangeAccessResponse {
	s := j.c.server
	clientLogin := j.c.mailbox.login
	if s.options.Access == nil {
		j.fail(errNoAccess)
		return nil
	}
	setEditing := func(editing bool) {
		clientLogin.mu.Lock()
		defer clientLogin.mu.Unlock()
		clientLogin.editing = editing
	}
	setEditing(slices.ContainsFunc(names, func(name []byte) bool { return string(name) == clientLogin.name() }))
	defer setEditing(false)
	caller := access.Remote{OnBehalfOf: access.OnBehalfOf(clientLogin.name()), ClientHost: j.c.host}
	ctx, cancel := context.WithTimeout(access.WithCaller(context.Background(), caller), s.options.RequestTimeout)
	defer cancel()
	r.Confirm = true
	answer, err := s.options.Access.ChangeAccess(ctx, r)
	if names := answer.GetUnconfirmedNodes(); len(names) > 0 {
		// The Redis reply cannot list these nodes, so log them.
		s.options.Logger.Warn("resp: some nodes have not confirmed a change of users, and may use the old rules",
			"nodes", strings.Join(names, ", "))
	}
	s.reviewAll()
	j.c.quits = j.c.quits || s.users.Table().User(clientLogin.name()) == nil
	switch errStatus := status.Convert(err); {
	case errStatus.Code() == codes.OK:
		return answer
	case errStatus.Code() == codes.InvalidArgument && access.IsRedisError(errStatus.Message()):
		j.fail("ERR " + errStatus.Message())
	case errStatus.Code() == codes.InvalidArgument, errStatus.Code() == codes.FailedPrecondition:
		j.fail(unsupported + errStatus.Message())
	default:
		j.fail(unknownOutcome(errStatus.Message()))
	}
	return nil
}

// reportEvery is how often reportDefaultUsers runs. Options.Access forgets a reported client after some days, and a
// connection may last longer.
const reportEvery = time.Hour

// reportDefaultUsers reports to Options.Access the connections that still use the default user without a password.
func (s *Server) reportDefaultUsers() {
	for _, c := range s.conns.all() {
		if c.mailbox.login.reportedAsDefault.Load() {
			s.options.Access.SawUnnamed(c.certificate(), c.nc.RemoteAddr())
		}
	}
}

// followUsers reviews all connections whenever the users change, until ended is closed.
func (s *Server) followUsers(ended <-chan struct{}) {
	reportTicker := time.NewTicker(reportEvery)
	defer reportTicker.Stop()
	for {
		replaced := s.users.Table().Replaced()
		s.reviewAll()
		select {
		case <-replaced:
		case <-reportTicker.C:
			s.reportDefaultUsers()
		case <-ended:
			return
		}
	}
}

// displayedUser returns u as the ACL commands display it, including the password from Options if that applies to u.
func (s *Server) displayedUser(u *access.User) *access.User {
	if !s.passwords.AreRequiredFor(u) {
		return u
	}
	displayed := *u
	displayed.NoPass = false
	displayed.Passwords = s.passwords[:1]
	return &displayed
}

func textReplies(words []string) (elems []reply.Reply) {
	for _, w := range words {
		elems = append(elems, reply.Text(w))
	}
	return elems
}

func runGetUser(j *job) {
	u := j.c.server.users.Table().Stored(string(j.arg(2)))
	if u == nil {
		j.reply(reply.Null())
		return
	}
	u = j.c.server.displayedUser(u)
	describe := func(s *access.Selector) []reply.Reply {
		return textReplies([]string{"commands", strings.Join(s.Commands(), " "), "keys", strings.Join(s.Keys(), " "), "channels", strings.Join(s.Channels(), " ")})
	}
	// This field comes last and is omitted if empty, because some libraries expect the field count of Redis 7.
	databases := func(s *access.Selector) []reply.Reply {
		if s.Databases() == "" {
			return nil
		}
		return textReplies([]string{"databases", s.Databases()})
	}
	passwords, selectors := reply.Array(), reply.Array()
	for _, p := range u.Passwords {
		passwords.Elems = append(passwords.Elems, reply.Text(p.String()))
	}
	for _, s := range u.Selectors[1:] {
		selectors.Elems = append(selectors.Elems, reply.Map(slices.Concat(describe(&s), databases(&s))...))
	}
	j.reply(reply.Map(slices.Concat([]reply.Reply{reply.Text("flags"), reply.Set(textReplies(u.Flags())...), reply.Text("passwords"), passwords},
		describe(&u.Selectors[0]), []reply.Reply{reply.Text("selectors"), selectors}, databases(&u.Selectors[0]))...))
}

func runListUsers(j *job) {
	var lines []string
	for _, u := range j.c.server.users.Table().Users() {
		line := u.Name
		if j.is("acl|list") {
			line = "user " + u.Name + " " + strings.Join(j.c.server.displayedUser(u).Rules(), " ")
		}
		lines = append(lines, line)
	}
	j.reply(reply.Array(textReplies(lines)...))
}

// hasArgsMax reports whether the call has at most n arguments, counting the command and subcommand names. If not, the
// reply is an error.
func (j *job) hasArgsMax(n int) bool {
	name, _, _ := strings.Cut(j.cmd.Name, "|")
	return len(j.args) <= n || j.failed("ERR unknown subcommand or wrong number of arguments for '"+clip(j.arg(1), quotedBytesMax)+"'. Try "+strings.ToUpper(name)+" HELP.")
}

func runCategories(j *job) {
	if !j.hasArgsMax(3) {
		return
	}
	names := access.Categories()
	if len(j.args) == 3 {
		category := string(lowerOf(j.arg(2)))
		if !slices.Contains(names, category) {
			j.fail("ERR Unknown category '" + clip(j.arg(2), quotedBytesMax) + "'")
			return
		}
		names = nil
		for _, e := range catalog.All() {
			if e.In(category) {
				names = append(names, e.Name)
			}
		}
	}
	j.reply(reply.Array(textReplies(names)...))
}

func runDryRun(j *job) {
	u := j.c.server.users.Table().User(string(j.arg(2)))
	if u == nil {
		j.fail("ERR User '" + clip(j.arg(2), quotedBytesMax) + "' not found")
		return
	}
	call, err := access.ParseCall(j.c.session.database, j.args[3:])
	if err != nil {
		j.fail("ERR " + err.Error())
		return
	}
	j.reply(reply.OK())
	if refusal := u.DryRun(call); refusal != nil {
		j.reply(reply.Text(refusal.DryRunReply()))
	}
}

const (
	aclLogMaxSetting = "acllog-max-len"
	aclLogTimeout    = 2 * time.Second
)

func runLog(j *job) {
	count := int64(10)
	isReset := len(j.args) == 3 && syntax.IsWord(j.arg(2), "reset")
	ok := j.hasArgsMax(3)
	if ok && len(j.args) == 3 && !isReset {
		count, ok = j.integer(j.arg(2))
	}
	if !ok {
		return
	}
	if j.c.server.options.Access == nil && !j.failed(errNoAccess) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), aclLogTimeout)
	defer cancel()
	record, err := j.c.server.options.Access.GetAccessRecord(ctx, &flotillav1.GetAccessRecordRequest{Forget: isReset})
	switch {
	case err != nil:
		j.fail(notApplied + status.Convert(err).Message())
		return
	case isReset:
		j.reply(reply.OK())
		return
	}
	entriesMax := j.c.server.settings.number(aclLogMaxSetting)
	entries := reply.Array()
	for _, e := range record.Refusals[:max(0, min(count, entriesMax, int64(len(record.Refusals))))] {
		age := max(0, time.Since(time.Unix(0, e.LastNs))).Round(time.Millisecond)
		entries.Elems = append(entries.Elems, reply.Map(reply.Text("count"), reply.Int(int64(e.Count)), reply.Text("reason"), reply.Text(e.Reason),
			reply.Text("context"), reply.Text(e.Context), reply.Text("object"), reply.Text(string(e.Object)), reply.Text("username"), reply.Text(string(e.User)),
			reply.Text("age-seconds"), reply.Double(age.Seconds()), reply.Text("client-info"), reply.Text(string(e.Client))))
	}
	j.reply(entries)
}

// passwordBitsMax is the limit of ACL GENPASS.
const passwordBitsMax = 4096

func runGenPass(j *job) {
	bits := int64(256)
	ok := j.hasArgsMax(3)
	if ok && len(j.args) == 3 {
		bits, ok = j.integer(j.arg(2))
	}
	switch {
	case !ok:
	case bits <= 0 || bits > passwordBitsMax:
		j.fail("ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to " + itoa(passwordBitsMax))
	default:
		random := make([]byte, (bits+7)/8)
		// rand.Read never fails.
		rand.Read(random)
		j.reply(reply.Text(hex.EncodeToString(random)[:(bits+3)/4]))
	}
}
