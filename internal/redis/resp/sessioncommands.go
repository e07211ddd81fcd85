package resp

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// redisVersion is the Redis version that the server emulates. Clients use it to decide which commands to send.
const redisVersion = "7.0.15"

// helloVersion is the version that HELLO reports. Jedis and redis-py refuse client-side caching below it.
const helloVersion = "7.4.0"

// connectionCommands are the commands about the connection itself.
func connectionCommands() []*command {
	return []*command{
		newCommand("ping", "Answer PONG or what is given", 0, runPing),
		newCommand("echo", "Answer what is given", 0, runEcho),
		newCommand("hello", "Choose the protocol version and authenticate", beforeAuth|notInMulti, runHello),
		newCommand("auth", "Authenticate", beforeAuth|notInMulti, runAuth),
		newCommand("quit", "Close the connection", beforeAuth|inMulti, runQuit),
		newCommand("reset", "Begin anew as on a new connection", beforeAuth|inMulti, runReset),
		newCommand("select", "Choose a database", 0, runSelect),
		newCommand("swapdb", "Refused, unless both are the same", 0, runSwapDB),
		newCommand("wait", "Answer at once: each write is on a majority of its nodes", afterAnswers, runWait),
		clientCommand(),
	}
}

func runPing(j *job) {
	switch n := len(j.args); {
	case n <= 2 && j.c.inSubscribeMode():
		j.reply(reply.Array(reply.Text("pong"), reply.Bulk(bytes.Join(j.args[1:], nil))))
	case n == 1:
		j.reply(reply.Status("PONG"))
	case n == 2:
		j.reply(reply.Bulk(j.arg(1)))
	default:
		j.fail(wrongArity("ping"))
	}
}

func runEcho(j *job) { j.reply(reply.Bulk(j.arg(1))) }

func runQuit(j *job) {
	j.c.quits = true
	j.reply(reply.OK())
}

// runReset resets the connection's state, including the mode of CLIENT REPLY.
func runReset(j *job) {
	j.c.server.monitors.remove(j.c)
	j.c.resetSession()
	j.c.logInImplicitly()
	j.slot.silent = false
	j.reply(reply.Status("RESET"))
}

const (
	errTimeoutInteger  = "ERR timeout is not an integer or out of range"
	errTimeoutNegative = "ERR timeout is negative"
)

// runWait replies 0 immediately, because there are no replicas in the Redis sense. The client need not wait: a write is
// acknowledged only after a majority of its group has stored it.
func runWait(j *job) {
	if _, ok := j.integer(j.arg(1)); !ok {
		return
	}
	switch ms, ok := syntax.ParseInt(j.arg(2)); {
	case !ok:
		j.fail(errTimeoutInteger)
	case ms < 0:
		j.fail(errTimeoutNegative)
	default:
		j.reply(reply.Int(0))
	}
}

// Errors of authentication.
const (
	errWrongPass  = "WRONGPASS invalid username-password pair or user is disabled."
	errNoPassword = "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?"
	errHelloAuth  = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time"
)

func runAuth(j *job) {
	user, password := access.Default, j.arg(1)
	switch len(j.args) {
	case 2:
		if u := j.c.server.users.Table().User(user); u.NoPass && !j.c.server.passwords.AreRequiredFor(u) {
			j.fail(errNoPassword)
			return
		}
	case 3:
		user, password = string(j.arg(1)), j.arg(2)
	default:
		j.fail(errSyntax)
		return
	}
	if j.authenticate(user, password) {
		j.reply(reply.OK())
	}
}

// authenticate logs the client in. If the user or the password is wrong, or the user has too many connections, it sets
// an error reply and returns false.
func (j *job) authenticate(user string, password []byte) bool {
	if !j.c.logIn(user, credentials{password: access.Hash(password)}) {
		j.c.logRefusal(&access.Refusal{User: user, Reason: access.ReasonAuth, Object: string(j.arg(0))})
		return j.failed(errWrongPass)
	}
	j.c.reviewIfChanged()
	if fault := j.c.claimSeat(); fault != "" {
		return j.failed(fault)
	}
	return true
}

// runHello sets the protocol version, authenticates and names the connection. After an error,
// nothing but the authentication has changed.
func runHello(j *job) {
	version := int64(2)
	if j.c.session.resp3 {
		version = 3
	}
	if len(j.args) > 1 {
		n, ok := syntax.ParseInt(j.arg(1))
		if !ok {
			j.fail("ERR Protocol version is not an integer or out of range")
			return
		}
		if n != 2 && n != 3 {
			j.fail("NOPROTO unsupported protocol version")
			return
		}
		version = n
	}
	name, hasName, ok := j.helloOptions(j.args[min(2, len(j.args)):])
	if !ok {
		return
	}
	if !j.c.authenticated() {
		j.fail(errHelloAuth)
		return
	}
	if hasName {
		j.c.session.name = name
		j.c.nameOwner()
	}
	j.c.setProtocol(version == 3)
	j.reply(reply.Map(
		reply.Text("server"), reply.Text("redis"),
		reply.Text("version"), reply.Text(helloVersion),
		reply.Text("proto"), reply.Int(version),
		reply.Text("id"), reply.Int(int64(j.c.id)),
		reply.Text("mode"), reply.Text(j.c.mode()),
		reply.Text("role"), reply.Text("master"),
		reply.Text("modules"), reply.Array(),
	))
}

// helloOptions handles the options of HELLO. It logs the client in if there is an AUTH option, and returns the argument
// of the SETNAME option. If ok is false, it has set an error reply.
func (j *job) helloOptions(args [][]byte) (name string, hasName, ok bool) {
	for i := 0; i < len(args); i++ {
		switch {
		case syntax.IsWord(args[i], "auth") && i+2 < len(args):
			if !j.authenticate(string(args[i+1]), args[i+2]) {
				return "", false, false
			}
			i += 2
		case syntax.IsWord(args[i], "setname") && i+1 < len(args):
			if !isClientName(args[i+1]) {
				return "", false, j.failed(errClientName)
			}
			name = string(args[i+1])
			hasName = true
			i++
		default:
			return "", false, j.failed("ERR Syntax error in HELLO option '" + clip(args[i], quotedBytesMax) + "'")
		}
	}
	return name, hasName, true
}

const errDatabase = "ERR DB index is out of range"

// databaseOf parses a database number. It returns an error line if the number is invalid.
func databaseOf(arg []byte) (db int, fault string) {
	n, ok := syntax.ParseInt(arg)
	switch {
	case !ok:
		return 0, errNotInteger
	case n != int64(int32(n)):
		return 0, "ERR value is out of range, value must between -2147483648 and 2147483647"
	case n < 0 || n >= keyname.DatabaseCount:
		return 0, errDatabase
	}
	return int(n), ""
}

func runSelect(j *job) {
	db, fault := databaseOf(j.arg(1))
	switch {
	case fault != "":
		j.fail(fault)
	case db != 0 && j.shards() == 0:
		j.fail(errNoShards)
	default:
		j.c.session.database = db
		j.reply(reply.OK())
	}
}

func runSwapDB(j *job) {
	for i, ordinal := range []string{"first", "second"} {
		if n, ok := syntax.ParseInt(j.arg(1 + i)); !ok || n != int64(int32(n)) {
			j.fail("ERR invalid " + ordinal + " DB index")
			return
		}
	}
	a, faultA := databaseOf(j.arg(1))
	b, faultB := databaseOf(j.arg(2))
	switch {
	case faultA != "" || faultB != "":
		j.fail(errDatabase)
	case a != b:
		j.fail(unsupported + "SWAPDB is not supported: all keys would have to be written anew")
	default:
		j.reply(reply.OK())
	}
}
