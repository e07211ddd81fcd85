package commands

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"strconv"
	"testing"
)

func TestGeoLikeRedis(t *testing.T) {
	likeRedis(t, `
		geoadd g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
		geoadd g nx 1 1 Palermo 13.583333 37.316667 Agrigento
		geoadd g xx ch 15 37 Catania 1 1 none
		geoadd g ch 15.087269 37.502669 Catania
		geoadd g nx xx 1 1 a
		geoadd g gt 1 1 a
		geoadd g 1 1
		geoadd g nx ch xx
		geoadd g nx ch xx 1
		geoadd g 181 1 a
		geoadd g 1 -85.06 a
		geoadd g inf -inf a
		geoadd g x 1 a
		geoadd g 1 x a
		geoadd e 180 85.05112878 ne -180 -85.05112878 sw 0 0 zero -0.000001 0.000001 near 180 0 e -180 0 w
		zrange e 0 -1 withscores
		geopos e ne sw zero near e w
		geohash e ne sw zero near e w
		geohash g Palermo Catania none
		geohash g
		geohash none a
		geopos g Palermo none Catania
		geopos g
		geopos none a b
		geodist g Palermo Catania
		geodist g Palermo Catania km
		geodist g Palermo Catania MI
		geodist g Palermo Catania ft
		geodist g Palermo Catania x
		geodist g Palermo Catania m m
		geodist g Palermo Palermo
		geodist g Palermo none
		geodist none a b
		geodist none a b x
		geodist e ne sw
		hset h f v
		geoadd h 1 1 a
		geodist h a b
		geopos h a
		geohash h a
		geosearch h x y z 1 2 3
		georadius h x y z 1 2
		zadd odd -5 a 1e300 b 0.5 c
		geopos odd a c`)
}

func TestGeoSearchLikeRedis(t *testing.T) {
	likeRedis(t, `
		geoadd g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 12.758489 38.788135 edge1 17.241510 38.788135 edge2
		geosearch g fromlonlat 15 37 byradius 200 km asc
		geosearch g fromlonlat 15 37 byradius 200 km desc withdist withhash withcoord
		geosearch g fromlonlat 15 37 bybox 400 400 km asc withcoord withdist
		geosearch g frommember Palermo byradius 200 km
		geosearch g frommember none byradius 200 km
		geosearch g frommember Palermo byradius 200 km count 1
		geosearch g frommember Palermo byradius 200 km count 1 any
		geosearch g frommember Palermo byradius 200 km count 1 desc
		geosearch g frommember Palermo byradius 200 km any
		geosearch g frommember Palermo byradius 200 km count 0
		geosearch g frommember Palermo byradius 200 km count x
		geosearch g frommember Palermo byradius 200 km count
		geosearch g frommember Palermo fromlonlat 1 1 byradius 200 km
		geosearch g frommember Palermo frommember Catania byradius 20 km
		geosearch g byradius 200 km asc withdist withhash
		GEOSearch g frommember Palermo asc withdist withhash
		geosearch g frommember Palermo byradius -1 km
		geosearch g frommember Palermo byradius x km
		geosearch g frommember Palermo byradius 1 x
		geosearch g frommember Palermo bybox 1 x km
		geosearch g frommember Palermo bybox x 1 km
		geosearch g frommember Palermo bybox -1 1 km
		geosearch g frommember Palermo bybox 1 1 x
		geosearch g frommember Palermo bybox 1 1 km byradius 1 km
		geosearch g frommember Palermo byradius 200 km store to
		geosearch g frommember Palermo byradius 200 km storedist
		geosearch g frommember Palermo byradius 0 km
		geosearch g fromlonlat 200 1 byradius 0 km
		geosearch none frommember Palermo byradius 200 km
		geosearch none frommember Palermo byradius 200 km x
		geosearchstore to g fromlonlat 15 37 bybox 400 400 km asc
		zrange to 0 -1 withscores
		geosearchstore to g fromlonlat 15 37 bybox 400 400 km asc count 1 withdist
		geosearchstore to none fromlonlat 15 37 bybox 400 400 km
		del to
		georadius g 15 37 200 km
		georadius g 15 37 200 km withdist asc count 1
		georadius g 15 37 200 km store to
		zrange to 0 -1
		georadius g 15 37 200 km store to withdist
		georadius g 15 37 200 km store
		georadius g 15 37 1 m store to
		del to
		georadius g 15 37 x km
		georadius g 15 x 200 km
		georadius g 15 37 200 km frommember a
		georadius_ro g 15 37 200 km store to
		georadius_ro g 15 37 200 km desc
		georadiusbymember g Palermo 200 km withcoord
		georadiusbymember g none 200 km
		georadiusbymember none none x y
		georadiusbymember none none x y store to
		georadiusbymember none none x y z
		georadiusbymember_ro g Palermo 200 km
		georadiusbymember_ro g Palermo 200 km store to`)
}

// Searches of all sizes, anywhere in the world, must find the same members as Redis in the
// same order.
func TestRandomGeoLikeRedis(t *testing.T) {
	g := grammar{
		"COMMAND": {
			"geoadd g LON LAT MEMBER", "geoadd g LON LAT MEMBER", "geodist g MEMBER MEMBER UNIT", "geopos g MEMBER", "geohash g MEMBER",
			"geosearch g FROM BY ORDER WITH", "geosearch g FROM BY ORDER WITH", "geosearch g FROM BY WITH count COUNT ANY",
			"geosearchstore to g FROM BY", "zrange to 0 -1 withscores",
		},
		"FROM":  {"frommember MEMBER", "fromlonlat LON LAT"},
		"BY":    {"byradius SIZE UNIT", "bybox SIZE SIZE UNIT"},
		"UNIT":  {"m", "km", "km", "mi", "ft"},
		"WITH":  {"", "withcoord", "withdist withhash"},
		"ORDER": {"", "asc", "desc"},
		"COUNT": {"1", "3", "100"},
		"ANY":   {"", "any"},
		"LON":   {"0", "180", "-180", "179.999", "-0.0001"},
		"LAT":   {"0", "85.05", "-85.05112878", "0.0001"},
		"SIZE":  {"0", "1", "1e9"},
	}
	rng := rand.New(rand.NewPCG(1, 0))
	// Use enough coordinates that no two members share a position, because Redis orders such
	// members arbitrarily.
	for range 3000 {
		g["LON"] = append(g["LON"], fmt.Sprint(rng.Float64()*360-180))
		g["LAT"] = append(g["LAT"], fmt.Sprint(rng.Float64()*170-85))
		g["SIZE"] = append(g["SIZE"], fmt.Sprint(math.Pow(10, rng.Float64()*5)))
	}
	for seed, members := range []int{10, 100, 400} {
		g := maps.Clone(g)
		for i := range members {
			g["MEMBER"] = append(g["MEMBER"], "m"+strconv.Itoa(i))
		}
		randomLikeRedis(t, uint64(seed), g, "geoadd g 1 1 m1", 3000 /* steps */)
	}
}
