package finder

import (
	"iter"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// Command describes a received command to Redirects, which decides whether it gets a MOVED error that sends the client to
// another node. EXEC stands for its whole transaction.
type Command struct {
	Args [][]byte
	// Slot is the Redis Cluster hash slot that all its keys share, or NoSlot.
	Slot int
	// IsPlain is true if all Cluster clients follow a MOVED for the command. It then has a Slot.
	IsPlain bool
	// End is the offset in the connection's input at which the command ends.
	End int64
}

// NoSlot is a value of Command.Slot.
const NoSlot = -1

// Conn lets Redirects inspect a client's connection, and look ahead at the rest of its pipeline.
type Conn interface {
	// IsAlone reports whether the connection has no other command that is unanswered.
	IsAlone() bool
	// Client describes the client.
	Client() Client
	// AwaitPipeline briefly receives what the client is still sending. It returns false if a large pipeline goes on.
	AwaitPipeline() bool
	// Later yields the commands that have been received after the current one. An incomplete one has no Args.
	Later() iter.Seq[Command]
	// ReceivedEnd returns the offset at which the received input ends.
	ReceivedEnd() int64
}

// Client is what a connection knows about its client.
type Client struct {
	Addr netip.Addr
	// ConnectedAt is when the connection began.
	ConnectedAt time.Time
	// Library and Version are the values of CLIENT SETINFO.
	Library, Version string
	// UsesMulti is true if the connection has ever begun a transaction.
	UsesMulti bool
}

func (c Client) libraryName() string {
	name, _, _ := strings.Cut(c.Library, "(")
	return name
}

// dependsOnRedirects reports whether the client would keep calling a dead node if none of its pipelines got MOVED. Such a
// client follows MOVED for any command with keys, and sends other commands to any node.
func (c Client) dependsOnRedirects() bool { return c.libraryName() == "go-redis" }

// followsInPipelines reports whether the client is known to resend a command of a pipeline that gets MOVED. Other
// libraries pass the error on to the program.
func (c Client) followsInPipelines() bool {
	switch c.libraryName() {
	case "go-redis", "rueidis":
		return true
	case "ioredis":
		// ioredis resends no write of a pipeline that also has a transaction.
		return isAtLeast(c.Version, 6, 2) && !c.UsesMulti
	}
	return false
}

// isAtLeast compares a version such as 6.2.0. It returns false if that is malformed.
func isAtLeast(version string, major, minor int) bool {
	majorText, rest, _ := strings.Cut(version, ".")
	minorText, _, _ := strings.Cut(rest, ".")
	gotMajor, _ := strconv.Atoi(majorText)
	gotMinor, _ := strconv.Atoi(minorText)
	return gotMajor > major || (gotMajor == major && gotMinor >= minor)
}

// batch summarizes a command and the later received ones for the same slot. Its hash identifies them if they are sent again.
type batch struct {
	// end is the end of its last command.
	end  int64
	hash uint64
	// isComplete is false if a command follows that is not plain, and so may use the slot too.
	isComplete bool
}

func batchOf(first Command, c Conn) batch {
	b := batch{end: first.End, hash: hashOf(first.Args), isComplete: true}
	for later := range c.Later() {
		b.isComplete = b.isComplete && later.IsPlain
		if later.Slot == first.Slot {
			b.end = later.End
			b.hash = b.hash*37 + hashOf(later.Args)
		}
	}
	return b
}
