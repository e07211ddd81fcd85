package resp

import (
	"bytes"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

const errClientName = "ERR Client names cannot contain spaces, newlines or special characters."

// clientNameBytesMax limits the length of a client name or library name.
const clientNameBytesMax = 1 << 10

// clientCommand is the command CLIENT with its subcommands.
func clientCommand() *command {
	return newCommand("client", "Commands on client connections", 0, nil,
		newCommand("client|id", "Number of this connection", 0, runClientID),
		newCommand("client|getname", "Name of this connection", 0, runClientGetName),
		newCommand("client|setname", "Name this connection", 0, runClientSetName),
		newCommand("client|setinfo", "Tell the client library", 0, runClientSetInfo),
		newCommand("client|info", "Describe this connection", 0, runClientInfo),
		newCommand("client|list", "Describe all connections of this node", 0, withLargeReply(runClientList)),
		newCommand("client|reply", "Mute or unmute replies", notInMulti, runClientReply),
		newCommand("client|no-evict", "Accepted; connections are never evicted", 0, runClientSwitch),
		newCommand("client|no-touch", "Accepted; keys have no access times", 0, runClientSwitch),
		newCommand("client|kill", "Disconnect clients of this node", 0, runClientKill),
		newCommand("client|pause", "Let commands of clients of this node wait", 0, runClientPause),
		newCommand("client|unpause", "End that", 0, runClientUnpause),
		newCommand("client|unblock", "End the wait of a blocked client", 0, runClientUnblock),
		newCommand("client|tracking", "Tell this client when keys change that it caches", 0, runClientTracking),
		newCommand("client|trackinginfo", "Describe that", 0, runClientTrackingInfo),
		newCommand("client|caching", "Choose whether the keys of the next command are tracked", 0, runClientCaching),
		newCommand("client|getredir", "The connection that is told", 0, runClientGetRedir),
		newCommand("client|help", "Describe CLIENT's subcommands", 0, help(
			"GETNAME", "    Return this connection's name.",
			"ID", "    Return this connection's ID.",
			"INFO", "    Describe this connection.",
			"LIST [TYPE <type>] [ID <id> ...]", "    Describe this node's connections.",
			"KILL <host:port>", "    Close the connection from that address.",
			"KILL <filter> <value> ...", "    Close the connections that match the filters: ID, ADDR, LADDR, TYPE, USER, SKIPME.",
			"PAUSE <ms> [WRITE|ALL]", "    Pause all commands on this node, or only the writes.",
			"UNPAUSE", "    End the pause.",
			"UNBLOCK <id> [TIMEOUT|ERROR]", "    End the blocking command of a connection.",
			"REPLY (ON|OFF|SKIP)", "    Turn replies on or off, or skip the reply to the next command.",
			"SETNAME <name>", "    Name this connection.",
			"SETINFO (LIB-NAME|LIB-VER) <value>", "    Record the name or version of this connection's client library.",
			"NO-EVICT (ON|OFF)", "    Accepted and without effect.")),
	)
}

func runClientID(j *job) { j.reply(reply.Int(int64(j.c.id))) }

func runClientGetName(j *job) {
	if j.c.session.name == "" {
		j.reply(reply.Null())
		return
	}
	j.reply(reply.Text(j.c.session.name))
}

// isClientName reports whether all bytes are printable and none is a space. Names appear in
// CLIENT LIST, where spaces separate the fields.
func isClientName(name []byte) bool {
	return len(name) <= clientNameBytesMax && !bytes.ContainsFunc(name, func(r rune) bool { return r < '!' || r > '~' })
}

func runClientSetName(j *job) {
	if !isClientName(j.arg(2)) {
		j.fail(errClientName)
		return
	}
	j.c.session.name = string(j.arg(2))
	j.c.nameOwner()
	j.reply(reply.OK())
}

func runClientSetInfo(j *job) {
	option, value := j.arg(2), j.arg(3)
	if !isClientName(value) {
		j.fail("ERR " + strings.ToLower(clip(option, quotedBytesMax)) + " cannot contain spaces, newlines or special characters.")
		return
	}
	switch {
	case syntax.IsWord(option, "lib-name"):
		j.c.session.library = string(value)
		j.c.nameOwner()
	case syntax.IsWord(option, "lib-ver"):
		j.c.session.libraryVer = string(value)
	default:
		j.fail("ERR Unrecognized option '" + clip(option, quotedBytesMax) + "'")
		return
	}
	j.reply(reply.OK())
}

func runClientReply(j *job) {
	c := j.c
	switch mode := j.arg(2); {
	case syntax.IsWord(mode, "on"):
		c.session.mute = muteNone
		j.slot.silent = false
		j.reply(reply.OK())
	case syntax.IsWord(mode, "off"):
		c.session.mute = muteOff
		j.slot.silent = true
	case syntax.IsWord(mode, "skip"):
		j.slot.silent = true
		if c.session.mute != muteOff {
			c.session.mute = muteNext
		}
	default:
		j.fail(errSyntax)
	}
}

func runClientSwitch(j *job) {
	if !syntax.IsWord(j.arg(2), "on") && !syntax.IsWord(j.arg(2), "off") {
		j.fail(errSyntax)
		return
	}
	j.reply(reply.OK())
}

func runClientInfo(j *job) {
	j.c.updateProfile(j.cmd)
	j.reply(reply.Verbatim(j.c.describe(time.Now()) + "\n"))
}
