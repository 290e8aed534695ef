// Runs all scenarios in one process, so that they share one browser.
import "./scenarios/keys.js";
import "./scenarios/writes.js";
import "./scenarios/repeats.js";
import "./scenarios/undo.js";
import "./scenarios/times.js";
import "./scenarios/values.js";
import "./scenarios/status.js";
import "./scenarios/direction.js";
import "./scenarios/access.js";
import "./scenarios/screens.js";
import "./scenarios/usage.js";
import "./scenarios/logins.js";
import "./scenarios/objects.js";
import "./scenarios/cluster.js";
import "./scenarios/scale.js";
import "./scenarios/pictures.js";
