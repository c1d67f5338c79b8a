// Package libdqlite tests the built library with three processes of ./application, each in its own
// network namespace. The script "run" sets the environment up.
package libdqlite

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

const timeout = 2 * time.Minute

type cluster struct {
	t     *testing.T
	name  string
	root  string
	nodes [3]*node

	mutex     sync.Mutex
	committed []string
}

type node struct {
	process *exec.Cmd
	input   io.WriteCloser
	// Closed when its output has ended.
	ended chan struct{}
	// The last line that began with each word, and the number of its commits. Guarded by the mutex.
	lines   map[string]string
	commits int
}

// newCluster creates the network. Clusters need different names.
func newCluster(t *testing.T, name string) *cluster {
	t.Parallel()
	c := &cluster{t: t, name: name, root: t.TempDir()}
	c.shell("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node" +
		" -addext subjectAltName=DNS:node -keyout key -out certificate && cat certificate key >pem")
	c.shell("ip link add %s up type bridge", name)
	for n := range c.nodes {
		c.shell("mkdir %[2]d && ip netns add %[1]s%[2]d && ip -n %[1]s%[2]d link set lo up &&"+
			" ip link add %[1]s%[2]d up master %[1]s type veth peer name eth0 netns %[1]s%[2]d &&"+
			" ip -n %[1]s%[2]d address add 10.0.0.1%[2]d/24 dev eth0 &&"+
			" ip -n %[1]s%[2]d link set eth0 up", name, n)
	}
	t.Cleanup(func() {
		for n := range c.nodes {
			c.kill(n)
			if t.Failed() {
				t.Logf("the log of node %d:\n%s", n, c.shell("tail -n 30 log%d", n))
			}
		}
	})
	return c
}

func (c *cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// shell runs a command in the cluster's directory, and returns its output.
func (c *cluster) shell(format string, arguments ...any) string {
	c.t.Helper()
	command := exec.Command("sh", "-c", fmt.Sprintf(format, arguments...))
	command.Dir = c.root
	output, err := command.CombinedOutput()
	if err != nil {
		c.t.Fatalf("%v: %v\n%s", command.Args, err, output)
	}
	return string(output)
}

// start runs a node on the libdqlite.so.0 in a directory, or on the system's if that is empty.
// The wrapper is a command that runs it.
func (c *cluster) start(n int, libraries string, wrapper ...string) {
	process := exec.Command("nsenter", fmt.Sprintf("--net=/run/netns/%s%d", c.name, n))
	process.Args = append(process.Args, wrapper...)
	process.Args = append(process.Args, os.Getenv("APPLICATION"), "-pem", "pem",
		"-directory", fmt.Sprint(n), "-address", fmt.Sprintf("10.0.0.1%d:9001", n))
	if n > 0 {
		process.Args = append(process.Args, "-join", "10.0.0.10:9001")
	}
	process.Dir = c.root
	process.Env = append(os.Environ(), "LD_LIBRARY_PATH="+libraries, "RINGLITE_LOG_LEVEL=info")
	logPath := filepath.Join(c.root, fmt.Sprint("log", n))
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	c.check(err)
	defer log.Close()
	process.Stderr = log
	input, err := process.StdinPipe()
	c.check(err)
	output, err := process.StdoutPipe()
	c.check(err)
	c.check(process.Start())
	c.nodes[n] = &node{process, input, make(chan struct{}), map[string]string{}, 0}
	go c.collect(c.nodes[n], output)
}

func (c *cluster) collect(node *node, output io.Reader) {
	defer close(node.ended)
	for lines := bufio.NewReader(output); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return
		}
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		c.mutex.Lock()
		node.lines[word] = rest
		if word == "committed" {
			node.commits++
			c.committed = append(c.committed, rest)
		}
		c.mutex.Unlock()
	}
}

// form starts the nodes one after another, and waits until each one writes.
func (c *cluster) form(libraries string) {
	for n := range c.nodes {
		c.start(n, libraries)
		c.waitForCommits(1, n)
	}
}

func (c *cluster) kill(n int) {
	if node := c.nodes[n]; node != nil {
		_ = node.process.Process.Kill()
		_ = c.wait(n)
	}
}

// wait returns the exit status of a node.
func (c *cluster) wait(n int) error {
	node := c.nodes[n]
	select {
	case <-node.ended:
	case <-time.After(timeout):
		c.t.Fatalf("node %d does not exit", n)
	}
	c.nodes[n] = nil
	return node.process.Wait()
}

func (c *cluster) waitUntil(what string, holds func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(timeout); ; time.Sleep(10 * time.Millisecond) {
		c.mutex.Lock()
		done := holds()
		c.mutex.Unlock()
		if done {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// endsBeforeCommit waits until a node has ended or has committed, and reports which.
func (c *cluster) endsBeforeCommit(n int) bool {
	c.t.Helper()
	node := c.nodes[n]
	c.waitUntil("an end or a commit", func() bool {
		select {
		case <-node.ended:
			return true
		default:
			return node.commits > 0
		}
	})
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return node.commits == 0
}

// waitForCommits waits until each of the nodes has made `count` more commits.
func (c *cluster) waitForCommits(count int, nodes ...int) {
	c.t.Helper()
	for _, n := range nodes {
		node := c.nodes[n]
		c.mutex.Lock()
		wanted := node.commits + count
		c.mutex.Unlock()
		c.waitUntil(fmt.Sprint("commits of node ", n), func() bool { return node.commits >= wanted })
	}
}

// verify checks through a node that no acknowledged write is lost, and returns the members.
func (c *cluster) verify(n int) string {
	c.t.Helper()
	node := c.nodes[n]
	c.mutex.Lock()
	committed := c.committed
	c.mutex.Unlock()
	_, err := io.WriteString(node.input, "list\n")
	c.check(err)
	var members, integrity, keys string
	c.waitUntil("the keys", func() bool {
		members, integrity, keys = node.lines["members"], node.lines["integrity"], node.lines["keys"]
		return keys != ""
	})
	found := map[string]bool{}
	for _, key := range strings.Fields(keys) {
		found[key] = true
	}
	for _, key := range committed {
		if !found[key] {
			c.t.Fatalf("the acknowledged write %s is lost", key)
		}
	}
	if integrity != "ok" {
		c.t.Fatalf("the database is corrupt: %s", integrity)
	}
	c.t.Logf("all %d acknowledged writes are there", len(committed))
	return members
}
