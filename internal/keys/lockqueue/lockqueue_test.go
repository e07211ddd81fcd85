package lockqueue

import (
	"math/rand/v2"
	"strings"
	"testing"
)

func TestIsPlace(t *testing.T) {
	id := strings.Repeat("A7", idBytes/2)
	for key, want := range map[string]bool{
		"config/db{config/db}.lock/" + id: true,
		"job{7}/lock/" + id:               true,
		"a{b{a{b}.lock/" + id:             true,
		"config/db{other/db}.lock/" + id:  false,
		"job/lock/" + id:                  false,
		"job{7}/lock/x" + id[1:]:          false,
		"job{7}/lock/" + id[1:]:           false,
		"}.lock/" + id:                    false,
		"":                                false,
	} {
		if got := IsPlace(key, []byte("12 host")); got != want || IsPlace(key, []byte("no number")) {
			t.Errorf("%q: got %v, want %v, and false with another value", key, got, want)
		}
	}
}

// TestTheFormatStays pins the stored encoding.
func TestTheFormatStays(t *testing.T) {
	for stored, want := range map[string]Place{
		"0 a b": {Claimed: true}, "17 a b": {Token: 17, Claimed: true}, "00 a b": {}, "017 a b": {Token: 17},
	} {
		got, _ := decode([]byte(stored))
		if got.Token != want.Token || got.Claimed != want.Claimed || string(got.Encode()) != stored {
			t.Errorf("%q is %+v, and is encoded as %q", stored, got, got.Encode())
		}
	}
}

// TestSearch distributes the tokens 10, 20, ... 90 over the pages of a scan at random, searches each page, and merges
// the results.
func TestSearch(t *testing.T) {
	for beforeToken := uint64(MinToken); beforeToken <= 100; beforeToken++ {
		merged := Search{BeforeToken: beforeToken}
		pages := [...]Search{merged, merged, merged}
		for _, i := range rand.Perm(9) {
			pages[rand.N(len(pages))].Offer(idBytes, Place{}.Encode(), uint64(10*i+10))
		}
		for _, page := range pages {
			if page.Best.Token != 0 {
				merged.Offer(idBytes, page.Best.Encode(), 999)
			}
		}
		merged.Offer(idBytes+1, Place{Token: 5}.Encode(), 5)
		if want := max((beforeToken-1)/10*10, 10); merged.Best.Token != want {
			t.Errorf("the search before token %d found %d, want %d", beforeToken, merged.Best.Token, want)
		}
	}
}
