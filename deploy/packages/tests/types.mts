// Checks the declarations of the installed package. The compiled file is also run.
import { start, type Server } from "aryavarth";

await using server: Server = await start({ settings: { maxclients: 100 } });
// @ts-expect-error The port is a number.
const port: string = server.port;
