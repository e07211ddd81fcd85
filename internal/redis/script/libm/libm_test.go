package libm

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// C libraries miss the nearest number now and then, and their log10 often does. No result is further away than that.
func TestLikeTheCLibraryOfRedis(t *testing.T) {
	const samples = 1000
	redis, random := redistest.Start(t), rand.New(rand.NewPCG(1, 2))
	for name, c := range map[string]struct {
		f         func(x, y float64) float64
		missesMax int
	}{
		"pow":   {Pow, 5},
		"exp":   {func(x, _ float64) float64 { return Exp(x) }, 5},
		"log":   {func(x, _ float64) float64 { return Log(x) }, 5},
		"log10": {func(x, _ float64) float64 { return Log10(x) }, samples / 4},
	} {
		misses := 0
		for range samples {
			x, y := math.Exp(3*random.NormFloat64()), math.Round(400*random.NormFloat64())/8
			reply := redis.Do(t, "eval", "return string.format('%.17g', math."+name+"(ARGV[1], ARGV[2]))", "0", fmt.Sprint(x), fmt.Sprint(y))
			want, err := strconv.ParseFloat(strings.Fields(reply)[1], 64)
			if err != nil {
				t.Fatal(err)
			}
			got := c.f(x, y)
			if got != want {
				misses++
			}
			if math.Nextafter(math.Nextafter(got, want), want) != want {
				t.Errorf("%s of %v and %v: got %v, want %v", name, x, y, got, want)
			}
		}
		if misses > c.missesMax {
			t.Errorf("%d of %d results of %s differ, want at most %d", misses, samples, name, c.missesMax)
		}
	}
}

func TestExactResults(t *testing.T) {
	for n := -300; n <= 308; n++ {
		power, _ := strconv.ParseFloat(fmt.Sprint("1e", n), 64)
		// 1e23 lies exactly between two numbers.
		if got := Pow(10, float64(n)); got != power && n != 23 {
			t.Errorf("10 to the power of %d is %v", n, got)
		}
		if got := Log10(power); got != float64(n) {
			t.Errorf("the logarithm of %v is %v", power, got)
		}
	}
	for _, c := range [][3]float64{{-2, -3, -0.125}, {-1.5, 3, -3.375}, {16, 0.25, 2}, {2, 1024, math.Inf(1)}, {0, -3, math.Inf(1)}, {2, -1074, 0x1p-1074}} {
		if got := Pow(c[0], c[1]); got != c[2] {
			t.Errorf("%v to the power of %v is %v, want %v", c[0], c[1], got, c[2])
		}
	}
}
