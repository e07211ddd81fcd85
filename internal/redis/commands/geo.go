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

// position parses arguments i and i+1 as longitude and latitude.
func (c *Call) position(i int) position {
	p := position{c.float(i, errNotFloat), c.float(i+1, errNotFloat)}
	if !p.valid() {
		c.fail("ERR invalid longitude,latitude pair " + sixDigits(p.lon) + "," + sixDigits(p.lat))
		return position{}
	}
	return p
}

func sixDigits(f float64) string {
	if math.IsInf(f, 0) {
		return string(reply.AppendDouble(nil, f))
	}
	return strconv.FormatFloat(f, 'f', 6, 64)
}

// unit parses argument i as a unit of length, and returns its size in meters.
func (c *Call) unit(i int) float64 {
	switch {
	case c.is(i, "km"):
		return 1000
	case c.is(i, "ft"):
		return 0.3048
	case c.is(i, "mi"):
		return 1609.34
	case !c.is(i, "m"):
		c.fail("ERR unsupported unit provided. please use M, KM, FT, MI")
	}
	return 1
}

func runGeoAdd(c *Call) {
	var o zaddOptions
	first := 2
	for ; c.is(first, "nx") || c.is(first, "xx") || c.is(first, "ch"); first++ {
		o.parse(c.arg(first))
	}
	if first == len(c.args) || (len(c.args)-first)%3 != 0 || o.nx && o.xx {
		c.fail(errSyntax)
		return
	}
	members := new(zmembers)
	for i := first; i < len(c.args); i += 3 {
		members.add(c.arg(i+2), float64(cellOf(c.position(i), latMax, gridStep).bits()))
	}
	c.answerInt(o.put(c.Space, c.zset(1), members))
}

func runGeoDist(c *Call) {
	unit := 1.0
	switch {
	case len(c.args) > 5:
		c.fail(errSyntax)
	case len(c.args) == 5:
		unit = c.unit(4)
	}
	z := c.zset(1)
	a, exists1 := z.Score(c.arg(2))
	b, exists2 := z.Score(c.arg(3))
	if !exists1 || !exists2 {
		c.answer(reply.Null())
		return
	}
	c.answer(reply.Text(fourDigits(distance(positionOf(a), positionOf(b)) / unit)))
}

// fourDigits formats a distance with four decimal places.
func fourDigits(f float64) string {
	return strconv.FormatFloat(math.RoundToEven(f*1e4)/1e4, 'f', 4, 64)
}

func runGeoPos(c *Call) {
	c.eachPosition(reply.NullArray(), func(p position) reply.Reply { return coordinates(p) })
}

func runGeoHash(c *Call) {
	c.eachPosition(reply.Null(), func(p position) reply.Reply { return reply.Text(geohash(p)) })
}

// eachPosition replies with an array that has format(position) for each member, or null if the member does not exist.
func (c *Call) eachPosition(null reply.Reply, format func(position) reply.Reply) {
	z := c.zset(1)
	c.answerEach(c.args[2:], func(member []byte) reply.Reply {
		if score, exists := z.Score(member); exists {
			return format(positionOf(score))
		}
		return null
	})
}

func coordinates(p position) reply.Reply {
	return reply.Array(reply.Decimal(degrees(p.lon)), reply.Decimal(degrees(p.lat)))
}

// degrees formats a coordinate with up to 17 decimal places.
func degrees(f float64) string {
	s := strings.TrimRight(strings.TrimRight(strconv.FormatFloat(f, 'f', 17, 64), "0"), ".")
	if s == "-0" {
		return "0"
	}
	return s
}

// geohash returns the standard geohash of a position. Unlike the grid of scores, its grid extends to the poles.
func geohash(p position) string {
	const alphabet = "0123456789bcdefghjkmnpqrstuvwxyz"
	bits := cellOf(p, 90, gridStep).bits()
	hash := make([]byte, 0, 11)
	for shift := 2*gridStep - 5; shift >= 0; shift -= 5 {
		hash = append(hash, alphabet[bits>>shift&31])
	}
	// The last two bits are dropped, so the 11th character is always 0.
	return string(append(hash, '0'))
}
