package commands

import (
	"cmp"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// geoSearch holds the parsed arguments of GEOSEARCH, GEORADIUS or one of their variants.
type geoSearch struct {
	// sourceArg is the index of the argument with the key to search.
	sourceArg int
	area      geoArea
	// unit is the size of the distance unit, in meters.
	unit float64
	// centerOption is the option that set the center: "frommember" or "fromlonlat".
	centerOption string
	// shapeOption is the option that set the shape: "byradius" or "bybox".
	shapeOption string

	withDist, withHash, withCoord bool
	ascending, descending         bool
	// acceptsAny is set by the option ANY. The search may then stop at the first matches, instead of finding the
	// nearest ones.
	acceptsAny bool
	// count limits the number of results. 0 means unlimited.
	count int64
	// storeArg is the index of the argument with the destination key, or 0 if there is none.
	storeArg  int
	storeDist bool
}

// geoMatch is a member in the area of a search.
type geoMatch struct {
	member          []byte
	score, distance float64
}

// geoStoredBytes estimates the memory that is needed to write one match to the destination key.
const geoStoredBytes = 128

func runGeoSearch(c *Call) {
	s := geoSearch{sourceArg: 1, unit: 1}
	if c.entry.Name == "geosearchstore" {
		s.sourceArg = 2
		s.storeArg = 1
	}
	z := c.zset(s.sourceArg)
	s.parse(c, z)
	s.check(c)
	if c.failed() {
		return
	}
	var matches []geoMatch
	if z.Len() > 0 {
		matches = s.find(z)
	}
	if s.storeArg == 0 {
		c.answer(s.reply(c.newReplyList(), matches))
		return
	}
	if !c.Space.MayBuild(len(matches) * geoStoredBytes) {
		c.answerInt(0)
		return
	}
	members := new(zmembers)
	seen := make(map[string]bool)
	for _, match := range matches {
		// Skip duplicates. In a very coarse grid, the same cell can be searched twice.
		if seen[string(match.member)] {
			continue
		}
		seen[string(match.member)] = true
		if s.storeDist {
			match.score = match.distance / s.unit
		}
		members.add(match.member, match.score)
	}
	c.store(s.storeArg, members)
}

// parse parses the arguments after the key.
func (s *geoSearch) parse(c *Call, z *keyspace.ZSet) {
	i := s.sourceArg + 1
	switch strings.TrimSuffix(c.entry.Name, "_ro") {
	case "georadius":
		s.area.center = c.positionArg(2)
		s.parseRadius(c, 4)
		i = 6
	case "georadiusbymember":
		if z.Len() > 0 {
			s.centerOn(c, z, c.arg(2))
			s.parseRadius(c, 3)
		}
		i = 5
	}
	for i < len(c.args) {
		i += s.parseOption(c, z, i)
	}
}

// parseOption parses the option at argument i, and returns the number of arguments that it consumed.
func (s *geoSearch) parseOption(c *Call, z *keyspace.ZSet, i int) (argCount int) {
	argsLeft := len(c.args) - i - 1
	isGeoSearch := strings.HasPrefix(c.entry.Name, "geosearch")
	mayStore := c.entry.Name == "georadius" || c.entry.Name == "georadiusbymember"
	switch {
	case c.argIs(i, "withdist"):
		s.withDist = true
	case c.argIs(i, "withhash"):
		s.withHash = true
	case c.argIs(i, "withcoord"):
		s.withCoord = true
	case c.argIs(i, "any"):
		s.acceptsAny = true
	case c.argIs(i, "asc"):
		s.ascending = true
		s.descending = false
	case c.argIs(i, "desc"):
		s.ascending = false
		s.descending = true
	case c.argIs(i, "count") && argsLeft >= 1:
		s.count = c.intArg(i + 1)
		if s.count <= 0 {
			c.fail("ERR COUNT must be > 0")
		}
		return 2
	case mayStore && argsLeft >= 1 && (c.argIs(i, "store") || c.argIs(i, "storedist")):
		s.storeArg = i + 1
		s.storeDist = c.argIs(i, "storedist")
		return 2
	case c.entry.Name == "geosearchstore" && c.argIs(i, "storedist"):
		s.storeDist = true
	case isGeoSearch:
		return s.parseAreaOption(c, z, i)
	default:
		c.fail(errSyntax)
	}
	return 1
}

// parseAreaOption is like parseOption, for the options of GEOSEARCH that define the area.
func (s *geoSearch) parseAreaOption(c *Call, z *keyspace.ZSet, i int) (argCount int) {
	argsLeft := len(c.args) - i - 1
	switch {
	case c.argIs(i, "frommember") && argsLeft >= 1 && s.centerOption != "fromlonlat":
		s.centerOption = "frommember"
		if z.Len() > 0 {
			s.centerOn(c, z, c.arg(i+1))
		}
		return 2
	case c.argIs(i, "fromlonlat") && argsLeft >= 2 && s.centerOption != "frommember":
		s.centerOption = "fromlonlat"
		s.area.center = c.positionArg(i + 1)
		return 3
	case c.argIs(i, "byradius") && argsLeft >= 2 && s.shapeOption != "bybox":
		s.shapeOption = "byradius"
		s.parseRadius(c, i+1)
		return 3
	case c.argIs(i, "bybox") && argsLeft >= 3 && s.shapeOption != "byradius":
		s.shapeOption = "bybox"
		s.area.isBox = true
		s.parseBox(c, i+1)
		return 4
	}
	c.fail(errSyntax)
	return 1
}

// centerOn centers the area on a member's position.
func (s *geoSearch) centerOn(c *Call, z *keyspace.ZSet, member []byte) {
	score, exists := z.Score(member)
	s.area.center = positionOf(score)
	if !exists {
		c.fail("ERR could not decode requested zset member")
	}
}

// parseRadius parses arguments i and i+1 as a radius and its unit.
func (s *geoSearch) parseRadius(c *Call, i int) {
	radius := c.floatArg(i, "ERR need numeric radius")
	if radius < 0 {
		c.fail("ERR radius cannot be negative")
	}
	s.unit = c.unitArg(i + 1)
	s.area.radius = radius * s.unit
}

// parseBox parses arguments i to i+2 as the width and height of a box, and their unit.
func (s *geoSearch) parseBox(c *Call, i int) {
	width := c.floatArg(i, "ERR need numeric width")
	height := c.floatArg(i+1, "ERR need numeric height")
	if width < 0 || height < 0 {
		c.fail("ERR height or width cannot be negative")
	}
	s.unit = c.unitArg(i + 2)
	s.area.width = width * s.unit
	s.area.height = height * s.unit
}

// check fails the call if options conflict or are missing.
func (s *geoSearch) check(c *Call) {
	isGeoSearch := strings.HasPrefix(c.entry.Name, "geosearch")
	switch {
	case s.storeArg > 0 && (s.withDist || s.withHash || s.withCoord):
		subject := "STORE option in GEORADIUS"
		if isGeoSearch {
			subject = "GEOSEARCHSTORE"
		}
		c.fail("ERR " + subject + " is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
	case isGeoSearch && s.centerOption == "":
		c.fail("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for " + string(c.arg(0)))
	case isGeoSearch && s.shapeOption == "":
		c.fail("ERR exactly one of BYRADIUS and BYBOX can be specified for " + string(c.arg(0)))
	case s.acceptsAny && s.count == 0:
		c.fail("ERR the ANY argument requires COUNT argument")
	}
}

// find returns the members in the area, sorted and limited as the options request.
func (s *geoSearch) find(z *keyspace.ZSet) (matches []geoMatch) {
	hasEnough := func() bool { return s.acceptsAny && int64(len(matches)) >= s.count }
	for _, cell := range s.area.cells() {
		from, to := cell.scoreRange()
		first := z.Seek(func(_ []byte, score float64) bool { return score < from })
		z.Each(first, false /* backwards */, func(member []byte, score float64) bool {
			if score >= to || hasEnough() {
				return false
			}
			if d, isInside := s.area.distance(positionOf(score)); isInside {
				matches = append(matches, geoMatch{member, score, d})
			}
			return true
		})
	}
	byDistance := func(a, b geoMatch) int { return cmp.Compare(a.distance, b.distance) }
	switch {
	case s.descending:
		slices.SortStableFunc(matches, func(a, b geoMatch) int { return byDistance(b, a) })
	case s.ascending, s.count > 0 && !s.acceptsAny:
		slices.SortStableFunc(matches, byDistance)
	}
	if s.count > 0 && int64(len(matches)) > s.count {
		matches = matches[:s.count]
	}
	return matches
}

func (s *geoSearch) reply(results *replyList, matches []geoMatch) reply.Reply {
	for _, match := range matches {
		fields := []reply.Reply{reply.Bulk(match.member)}
		if s.withDist {
			fields = append(fields, reply.Text(formatDistance(match.distance/s.unit)))
		}
		if s.withHash {
			fields = append(fields, reply.Int(int64(match.score)))
		}
		if s.withCoord {
			fields = append(fields, replyCoordinates(positionOf(match.score)))
		}
		r := fields[0]
		if len(fields) > 1 {
			r = reply.Array(fields...)
		}
		if !results.add(r) {
			break
		}
	}
	return results.array()
}
