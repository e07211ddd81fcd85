package commands

import (
	"math"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func geoFamily() family {
	return family{
		"georadius":            runGeoSearch,
		"georadiusbymember":    runGeoSearch,
		"geoadd":               runGeoAdd,
		"geodist":              runGeoDist,
		"geohash":              runGeoHash,
		"geopos":               runGeoPos,
		"geosearch":            runGeoSearch,
		"geosearchstore":       runGeoSearch,
		"georadius_ro":         runGeoSearch,
		"georadiusbymember_ro": runGeoSearch,
	}
}

// positionArg parses arguments i and i+1 as longitude and latitude.
func (c *Call) positionArg(i int) position {
	p := position{c.floatArg(i, errNotFloat), c.floatArg(i+1, errNotFloat)}
	if !p.isValid() {
		c.fail("ERR invalid longitude,latitude pair " + formatSixDecimals(p.lon) + "," + formatSixDecimals(p.lat))
		return position{}
	}
	return p
}

func formatSixDecimals(f float64) string {
	if math.IsInf(f, 0) {
		return string(reply.AppendDouble(nil, f))
	}
	return strconv.FormatFloat(f, 'f', 6, 64)
}

// unitArg parses argument i as a unit of length, and returns its size in meters.
func (c *Call) unitArg(i int) float64 {
	switch {
	case c.argIs(i, "km"):
		return 1000
	case c.argIs(i, "ft"):
		return 0.3048
	case c.argIs(i, "mi"):
		return 1609.34
	case !c.argIs(i, "m"):
		c.fail("ERR unsupported unit provided. please use M, KM, FT, MI")
	}
	return 1
}

func runGeoAdd(c *Call) {
	var o zaddOptions
	firstMemberArg := 2
	for ; c.argIs(firstMemberArg, "nx") || c.argIs(firstMemberArg, "xx") || c.argIs(firstMemberArg, "ch"); firstMemberArg++ {
		o.parse(c.arg(firstMemberArg))
	}
	if firstMemberArg == len(c.args) || (len(c.args)-firstMemberArg)%3 != 0 || (o.nx && o.xx) {
		c.fail(errSyntax)
		return
	}
	members := new(zmembers)
	for i := firstMemberArg; i < len(c.args); i += 3 {
		members.add(c.arg(i+2), float64(cellOf(c.positionArg(i), latMax, gridStep).bits()))
	}
	c.answerInt(o.put(c.Space, c.zset(1), members))
}

func runGeoDist(c *Call) {
	unit := 1.0
	switch {
	case len(c.args) > 5:
		c.fail(errSyntax)
	case len(c.args) == 5:
		unit = c.unitArg(4)
	}
	z := c.zset(1)
	score1, exists1 := z.Score(c.arg(2))
	score2, exists2 := z.Score(c.arg(3))
	if !exists1 || !exists2 {
		c.answer(reply.Null())
		return
	}
	c.answer(reply.Text(formatDistance(distance(positionOf(score1), positionOf(score2)) / unit)))
}

// formatDistance formats a distance with four decimal places.
func formatDistance(f float64) string {
	return strconv.FormatFloat(math.RoundToEven(f*1e4)/1e4, 'f', 4, 64)
}

func runGeoPos(c *Call) {
	c.answerPositions(reply.NullArray(), func(p position) reply.Reply { return replyCoordinates(p) })
}

func runGeoHash(c *Call) {
	c.answerPositions(reply.Null(), func(p position) reply.Reply { return reply.Text(geohash(p)) })
}

// answerPositions replies with an array that has one element for each member in the arguments: the member's formatted
// position, or the given null reply if the member does not exist.
func (c *Call) answerPositions(null reply.Reply, format func(position) reply.Reply) {
	z := c.zset(1)
	c.answerEach(c.args[2:], func(member []byte) reply.Reply {
		if score, exists := z.Score(member); exists {
			return format(positionOf(score))
		}
		return null
	})
}

func replyCoordinates(p position) reply.Reply {
	return reply.Array(reply.Decimal(formatDegrees(p.lon)), reply.Decimal(formatDegrees(p.lat)))
}

// formatDegrees formats a coordinate with up to 17 decimal places.
func formatDegrees(f float64) string {
	s := strings.TrimRight(strings.TrimRight(strconv.FormatFloat(f, 'f', 17, 64), "0"), ".")
	if s == "-0" {
		return "0"
	}
	return s
}

// geohash returns the standard geohash of a position. Its grid extends to the poles, unlike the grid that scores use
// (see geohash.go).
func geohash(p position) string {
	const alphabet = "0123456789bcdefghjkmnpqrstuvwxyz"
	bits := cellOf(p, 90 /* latEnd */, gridStep).bits()
	hash := make([]byte, 0, 11)
	for shift := 2*gridStep - 5; shift >= 0; shift -= 5 {
		hash = append(hash, alphabet[bits>>shift&31])
	}
	// The last two bits are dropped, so the 11th character is always 0.
	return string(append(hash, '0'))
}
