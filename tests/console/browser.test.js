// Runs all scenarios in one process, so that they share one browser.
import "./scenarios/keys.js";
import "./scenarios/writes.js";
import "./scenarios/access.js";
import "./scenarios/screens.js";
import "./scenarios/scale.js";
import "./scenarios/pictures.js";
