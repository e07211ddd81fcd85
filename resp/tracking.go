package resp

import (
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Limits of the prefixes of a client in broadcasting mode.
const (
	prefixesMax    = 256
	prefixBytesMax = 1 << 10
)

// track records the keys of the job's command before it is sent, if the client caches them; see trackers.go.
func (j *job) track() {
	t := j.c.session.tracker
	if t == nil {
		return
	}
	at, _ := j.cmd.KeysOf(j.args)
	if waits, _ := j.cmd.Wait(j.args); len(at) == 0 || len(waits) > 0 && j.exec == nil {
		// Blocking commands are not tracked, because messages would have to wait for their replies.
		return
	}
	reads := j.cmd.Reads() || j.cmd.Group == "scripting"
	notes := reads && !t.bcast && (t.optIn && t.caching || !t.optIn && !t.caching)
	// The feed also reports the client's own writes, but only after their replies.
	writes := !j.cmd.Reads() && !t.bcast && !t.noLoop && j.cmd.Has("write")
	if notes || writes || reads && t.bcast {
		j.c.pipe.announce(j.slot)
	}
	for _, i := range at {
		if writes {
			j.c.server.trackers.written(t, j.args[i])
		}
		if notes {
			j.c.server.trackers.read(t, j.c.session.database, j.args[i])
		}
	}
}

// endCaching ends the effect of CLIENT CACHING after a command or a transaction.
func (c *conn) endCaching(last *command) {
	if t := c.session.tracker; t != nil && c.session.tx == nil && (last == nil || !strings.HasPrefix(last.Name, "client|")) {
		t.caching = false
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
		fault = o.refused(c.session.tracker)
	}
	switch {
	case fault != "":
		j.fail(fault)
		return
	case j.shards() == 0:
		j.fail(errNoShards)
		return
	case !c.server.feed.available():
		j.fail(errUpgradeFirst("client-side caching"))
		return
	case c.session.trackerMemory.resize(c.owner, o.bytes(c.session.tracker)) != "":
		j.fail(errNoMemory)
		return
	case c.session.tracker == nil:
		c.server.feed.Join()
		c.server.feed.wait(c.gone)
		c.session.tracker = &tracker{own: c.mailbox}
	}
	if o.bcast && len(o.prefixes)+len(c.session.tracker.prefixes) == 0 {
		o.prefixes = []string{""}
	}
	c.pipe.announce(j.slot)
	c.server.trackers.set(c.session.tracker, o)
	j.reply(reply.OK())
}

// trackingOptions parses the arguments of CLIENT TRACKING ON.
func (j *job) trackingOptions() (o trackingOptions, fault string) {
	if !syntax.IsWord(j.arg(2), "on") {
		return o, errSyntax
	}
	o.to = j.c.mailbox
	flags := map[string]*bool{"bcast": &o.bcast, "optin": &o.optIn, "optout": &o.optOut, "noloop": &o.noLoop}
	for args := j.args[3:]; len(args) > 0; args = args[1:] {
		switch word := string(lowerOf(args[0])); {
		case flags[word] != nil:
			*flags[word] = true
		case word == "prefix" && len(args) > 1:
			args = args[1:]
			o.prefixes = append(o.prefixes, string(args[0]))
		case word == "redirect" && len(args) > 1 && o.redirect != 0:
			return o, "ERR A client can only redirect to a single other client"
		case word == "redirect" && len(args) > 1:
			args = args[1:]
			id, ok := j.integer(args[0])
			if !ok {
				return o, errNotInteger
			}
			to := j.c.server.conns.find(uint64(id))
			if u := j.c.mailbox.login.restricted(); to == nil || u != nil && to.mailbox.login.name() != u.Name {
				return o, "ERR The client ID you want redirect to does not exist"
			}
			o.redirect = to.id
			o.to = to.mailbox
		default:
			return o, errSyntax
		}
	}
	return o, ""
}

// bytes returns the memory of a tracker with these options, including the prefixes of before, which may be nil.
func (o *trackingOptions) bytes(before *tracker) int {
	bytes := subscriptionBytes
	if before != nil {
		bytes = before.bytes(nil)
	}
	for _, prefix := range o.prefixes {
		bytes += len(prefix) + subscriptionBytes
	}
	return bytes
}

// refused returns an error line if the options conflict with each other or with those of before, which may be nil.
func (o *trackingOptions) refused(before *tracker) (fault string) {
	const offFirst = " before disabling tracking for this client, and then re-enabling it with a different mode."
	var has []string
	if before != nil {
		has = before.prefixes
	}
	switch {
	case !o.bcast && len(o.prefixes) > 0:
		return "ERR PREFIX option requires BCAST mode to be enabled"
	case before != nil && before.bcast != o.bcast:
		return "ERR You can't switch BCAST mode on/off" + offFirst
	case o.bcast && (o.optIn || o.optOut):
		return "ERR OPTIN and OPTOUT are not compatible with BCAST"
	case o.optIn && o.optOut:
		return "ERR You can't specify both OPTIN mode and OPTOUT mode"
	case before != nil && (o.optIn && before.optOut || o.optOut && before.optIn):
		return "ERR You can't switch OPTIN/OPTOUT mode" + offFirst
	case len(has)+len(o.prefixes) > prefixesMax || slices.ContainsFunc(o.prefixes, func(p string) bool { return len(p) > prefixBytesMax }):
		return unsupported + "a client may track " + itoa(prefixesMax) + " prefixes of up to " + itoa(prefixBytesMax) + " bytes"
	}
	for i, prefix := range o.prefixes {
		for n, other := range slices.Concat(has, o.prefixes[i+1:]) {
			if !strings.HasPrefix(prefix, other) && !strings.HasPrefix(other, prefix) {
				continue
			}
			which := "another provided"
			if n < len(has) {
				which = "an existing"
			}
			return "ERR Prefix '" + prefix + "' overlaps with " + which + " prefix '" + other + "'. Prefixes for a single client must not overlap."
		}
	}
	return ""
}

func runClientCaching(j *job) {
	switch t, yes := j.c.session.tracker, syntax.IsWord(j.arg(2), "yes"); {
	case t == nil:
		j.fail("ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled")
	case !yes && !syntax.IsWord(j.arg(2), "no"):
		j.fail(errSyntax)
	case yes && !t.optIn:
		j.fail("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
	case !yes && !t.optOut:
		j.fail("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
	default:
		t.caching = true
		j.reply(reply.OK())
	}
}

func runClientGetRedir(j *job) { j.reply(reply.Int(j.c.redirect())) }

func runClientTrackingInfo(j *job) {
	flags := reply.Set(reply.Text("off"))
	prefixes := reply.Array()
	if t := j.c.session.tracker; t != nil {
		flags = reply.Set()
		add := func(is bool, word string) {
			if is {
				flags.Elems = append(flags.Elems, reply.Text(word))
			}
		}
		add(true, "on")
		add(t.bcast, "bcast")
		add(t.optIn, "optin")
		add(t.optIn && t.caching, "caching-yes")
		add(t.optOut, "optout")
		add(t.optOut && t.caching, "caching-no")
		add(t.noLoop, "noloop")
		add(t.to.closed.Load(), "broken_redirect")
		for _, prefix := range slices.Sorted(slices.Values(t.prefixes)) {
			prefixes.Elems = append(prefixes.Elems, reply.Text(prefix))
		}
	}
	j.reply(reply.Map(reply.Text("flags"), flags, reply.Text("redirect"), reply.Int(j.c.redirect()), reply.Text("prefixes"), prefixes))
}
