package resp

import (
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/tracking"
)

// forgottenBytesMax limits the key names in the message that invalidates all of a client's keys, so that they fit into
// the inbox.
const forgottenBytesMax = inboxBytesSoft / 2

// track records the keys of the job's command before the command is sent, if the client caches them (CLIENT TRACKING). It
// makes the reply a barrier, which later invalidation messages must not overtake. Invalidations come from the feed, the
// node's watch on all changed keys.
func (j *job) track() {
	t := j.c.session.tracker
	if t == nil {
		return
	}
	keyPositions, _ := j.cmd.KeysOf(j.args)
	awaitedKeys, _ := j.cmd.Wait(j.args)
	mayBlock := len(awaitedKeys) > 0 && j.exec == nil
	if len(keyPositions) == 0 || mayBlock {
		// Blocking commands are not tracked, because messages would have to wait for their replies.
		return
	}
	isRead := j.cmd.Reads() || j.cmd.Group == "scripting"
	wantsCaching := t.OptIn == t.Caching
	recordsRead := isRead && !t.Broadcast && wantsCaching
	// The feed also reports the client's own writes, but only after their replies. So they are invalidated here.
	recordsWrite := !j.cmd.Reads() && !t.Broadcast && !t.NoLoop && j.cmd.Has("write")
	if recordsRead || recordsWrite || (isRead && t.Broadcast) {
		j.c.pipe.makeBarrier(j.slot)
	}
	j.slot.isCached = j.slot.isCached || recordsRead || (isRead && t.Broadcast)
	for _, i := range keyPositions {
		if recordsWrite {
			j.c.server.trackers.InvalidateOwnWrite(t, j.args[i])
		}
		if recordsRead {
			j.c.server.trackers.RecordRead(t, j.c.session.database, j.args[i])
		}
	}
}

// endCaching ends the effect of CLIENT CACHING after a command or a transaction.
func (c *conn) endCaching(lastCommand *command) {
	if t := c.session.tracker; t != nil && c.session.tx == nil && (lastCommand == nil || !strings.HasPrefix(lastCommand.Name, "client|")) {
		t.Caching = false
	}
}

func runClientTracking(j *job) {
	c := j.c
	if syntax.IsWord(j.arg(2), "off") {
		c.endTracking()
		j.reply(reply.OK())
		return
	}
	o, fault := j.trackingOptions()
	if fault == "" {
		fault = o.Conflict(c.session.tracker)
	}
	switch {
	case fault != "":
		j.fail(fault)
		return
	case j.shards() == 0:
		j.fail(errNoShards)
		return
	case !c.server.feed.available():
		j.fail(unsupported + "this server has no client-side caching")
		return
	case c.session.trackerMemory.resize(c.owner, trackerBytes(&o, c.session.tracker)) != "":
		j.fail(errNoMemory)
		return
	case c.session.tracker == nil:
		c.server.feed.Join()
		c.server.feed.wait(c.gone)
		c.session.tracker = tracking.NewTracker(c.mailbox)
	}
	if o.Broadcast && len(o.Prefixes)+len(c.session.tracker.Prefixes) == 0 {
		o.Prefixes = []string{""}
	}
	c.pipe.makeBarrier(j.slot)
	c.server.trackers.Set(c.session.tracker, o)
	j.reply(reply.OK())
}

// trackingOptions parses the arguments of CLIENT TRACKING ON.
func (j *job) trackingOptions() (o tracking.Options, fault string) {
	if !syntax.IsWord(j.arg(2), "on") {
		return o, errSyntax
	}
	o.Receiver = j.c.mailbox
	flags := map[string]*bool{"bcast": &o.Broadcast, "optin": &o.OptIn, "optout": &o.OptOut, "noloop": &o.NoLoop}
	for args := j.args[3:]; len(args) > 0; args = args[1:] {
		switch word := string(lowerOf(args[0])); {
		case flags[word] != nil:
			*flags[word] = true
		case word == "prefix" && len(args) > 1:
			args = args[1:]
			o.Prefixes = append(o.Prefixes, string(args[0]))
		case word == "redirect" && len(args) > 1 && o.RedirectID != 0:
			return o, "ERR A client can only redirect to a single other client"
		case word == "redirect" && len(args) > 1:
			args = args[1:]
			id, ok := j.integer(args[0])
			if !ok {
				return o, errNotInteger
			}
			target := j.c.server.conns.find(uint64(id))
			u := j.c.mailbox.login.restrictedUser()
			isOfOtherUser := target != nil && u != nil && target.mailbox.login.name() != u.Name
			if target == nil || isOfOtherUser {
				return o, "ERR The client ID you want redirect to does not exist"
			}
			o.RedirectID = target.id
			o.Receiver = target.mailbox
		default:
			return o, errSyntax
		}
	}
	return o, ""
}

// trackerBytes returns the memory of a tracker with these options, including the prefixes of the existing tracker, which may be nil.
func trackerBytes(o *tracking.Options, existing *tracking.Tracker) int {
	bytes := subscriptionBytes
	if existing != nil {
		bytes = trackerBytes(&existing.Options, nil)
	}
	for _, prefix := range o.Prefixes {
		bytes += len(prefix) + subscriptionBytes
	}
	return bytes
}

func runClientCaching(j *job) {
	switch t, isYes := j.c.session.tracker, syntax.IsWord(j.arg(2), "yes"); {
	case t == nil:
		j.fail("ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled")
	case !isYes && !syntax.IsWord(j.arg(2), "no"):
		j.fail(errSyntax)
	case isYes && !t.OptIn:
		j.fail("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
	case !isYes && !t.OptOut:
		j.fail("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
	default:
		t.Caching = true
		j.reply(reply.OK())
	}
}

func runClientGetRedir(j *job) { j.reply(reply.Int(j.c.redirectID())) }

func runClientTrackingInfo(j *job) {
	flags := reply.Set(reply.Text("off"))
	prefixes := reply.Array()
	if t := j.c.session.tracker; t != nil {
		flags = reply.Set()
		add := func(isSet bool, word string) {
			if isSet {
				flags.Elems = append(flags.Elems, reply.Text(word))
			}
		}
		add(true, "on")
		add(t.Broadcast, "bcast")
		add(t.OptIn, "optin")
		add(t.OptIn && t.Caching, "caching-yes")
		add(t.OptOut, "optout")
		add(t.OptOut && t.Caching, "caching-no")
		add(t.NoLoop, "noloop")
		add(t.Receiver.Closed(), "broken_redirect")
		for _, prefix := range slices.Sorted(slices.Values(t.Prefixes)) {
			prefixes.Elems = append(prefixes.Elems, reply.Text(prefix))
		}
	}
	j.reply(reply.Map(reply.Text("flags"), flags, reply.Text("redirect"), reply.Int(j.c.redirectID()), reply.Text("prefixes"), prefixes))
}
