package libdqlite

import (
	"fmt"
	"math/rand"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

const systemLibrary = ""

var ringliteLibrary = os.Getenv("LIBRARIES")

// FAULTS sets the number of faults.
func TestNoWriteIsLostInKillsAndPartitions(t *testing.T) {
	c := newCluster(t, "faults")
	faults, err := strconv.Atoi(os.Getenv("FAULTS"))
	c.check(err)
	random := rand.New(rand.NewSource(1))
	c.form(ringliteLibrary)
	for fault := 0; fault < faults; fault++ {
		n := random.Intn(3)
		others := []int{(n + 1) % 3, (n + 2) % 3}
		switch fault % 5 {
		case 0, 2:
			c.kill(n)
			c.waitForCommits(3, others...)
			c.start(n, ringliteLibrary)
		case 1, 3:
			c.shell("ip link set faults%d nomaster", n)
			c.waitForCommits(3, others...)
			time.Sleep(time.Duration(random.Intn(1000)) * time.Millisecond)
			c.shell("ip link set faults%d master faults", n)
		case 4:
			for _, victim := range append(others, n) {
				c.kill(victim)
			}
			for victim := range c.nodes {
				c.start(victim, ringliteLibrary)
			}
		}
		c.waitForCommits(3, 0, 1, 2)
	}
	c.verify(0)
}

// All nodes are killed, and node 2 is behind.
func TestAClusterOfDqliteIsImportedAndCanSwitchBack(t *testing.T) {
	c := newCluster(t, "import")
	c.form(systemLibrary)
	c.waitForCommits(50, 0, 1, 2)
	members := c.verify(2)
	c.kill(2)
	c.waitForCommits(50, 0, 1)
	c.kill(1)
	c.kill(0)
	c.shell("ls 0/snapshot-*.meta")
	beforeSwitch := c.committed
	extracted := c.shell("%s extract-dqlite 0 files && sqlite3 files/app.db 'SELECT key FROM t'",
		os.Getenv("RINGLITE"))
	if last := beforeSwitch[len(beforeSwitch)-1]; !strings.Contains(extracted, last) {
		t.Fatalf("the extracted database lacks %s", last)
	}

	// The quorum includes the node that is behind.
	c.start(2, ringliteLibrary)
	c.start(1, ringliteLibrary)
	c.waitForCommits(3, 1, 2)
	c.start(0, ringliteLibrary)
	c.waitForCommits(3, 0)
	// The application may have changed the roles.
	withoutRoles := regexp.MustCompile(`voter|stand-by|spare`).ReplaceAllString
	if imported := c.verify(0); withoutRoles(imported, "") != withoutRoles(members, "") {
		t.Fatalf("the members were %s, and are %s", members, imported)
	}
	for n, node := range c.nodes {
		c.check(node.input.Close())
		c.check(c.wait(n))
	}

	c.start(0, systemLibrary)
	// dqlite 1.11 crashes while it reports the error.
	if c.wait(0) == nil || strings.Contains(c.shell("ls 0"), "open-") {
		t.Fatal("dqlite's own library does not reject the directory")
	}
	c.committed = beforeSwitch
	for n := range c.nodes {
		c.shell("cd %d && rm -r ringlite && mv dqlite-original/* . && rmdir dqlite-original", n)
		c.start(n, systemLibrary)
	}
	c.waitForCommits(1, 0)
	c.verify(0)
}

// Node 0 is killed at each step of its import. Of the running nodes, only it has the last writes.
func TestAnImportThatIsInterruptedAtAnyStepResumes(t *testing.T) {
	if os.Getenv("LONG") == "" {
		t.Skip("it takes minutes")
	}
	c := newCluster(t, "steps")
	c.form(systemLibrary)
	c.waitForCommits(50, 0, 1, 2)
	c.kill(1)
	c.waitForCommits(10, 0, 2)
	c.kill(2)
	c.kill(0)
	c.shell("mkdir saved && cp -a 0 1 saved")
	beforeSwitch := c.committed
	for _, call := range []string{"fsync", "/^rename", "/^unlink"} {
		for count, wasKilled := 1, true; wasKilled; count++ {
			c.shell("rm -r 0 1 && cp -a saved/* .")
			c.committed = beforeSwitch
			c.start(1, ringliteLibrary)
			c.start(0, ringliteLibrary, "strace", "-D", "-f", "-o", "/dev/null", "-e", "trace="+call,
				"-e", fmt.Sprintf("inject=%s:signal=KILL:when=%d", call, count))
			if wasKilled = c.endsBeforeCommit(0); !wasKilled && count == 1 {
				t.Fatalf("the node was not killed at its first %s", call)
			}
			c.kill(0)
			c.start(0, ringliteLibrary)
			c.waitForCommits(1, 0)
			c.verify(0)
			c.kill(0)
			c.kill(1)
		}
	}
}
